/** The alarms page: active and past alarms, grouped by cause. */
import { api } from "../api/endpoints";
import { t } from "../i18n";
import { alarmReason, sayAlarm } from "../i18n/alarms";
import { causes, type Cause } from "../model/alarms";
import { reasonTone } from "../model/status";
import { showDuration } from "../model/units";
import { at } from "../root";
import { linkHref } from "../router";
import { usePoll, type Polled } from "../state/poll";
import { attempt } from "../ui/attempt";
import { Card, PageHead, When } from "../ui/blocks";
import { Button, Tag } from "../ui/controls";
import { confirm } from "../ui/dialog";
import { Table } from "../ui/table";

export function Alarms() {
  const active = usePoll((signal) => api.alarms({ signal }), 10_000, ["alarms"], ["alarms"]);
  const past = usePoll((signal) => api.pastAlarms({ signal }), 10_000, ["past"], ["alarms"]);
  const clear = async () => {
    if (!(await confirm(t("alarms.clear"), t("alarms.clear.text"), t("delete"), true))) return;
    if (await attempt(api.clearPastAlarms, t("toast.deleted"))) past.refresh();
  };
  const clearButton = (
    <Button small writes onClick={() => void clear()}>
      {t("alarms.clear")}
    </Button>
  );
  return (
    <>
      <PageHead title={t("alarms.title")} />
      <Card title={t("alarms.active")}>
        <AlarmTable rows={active.value && causes(active.value)} source={active} />
      </Card>
      <Card title={t("alarms.history")} actions={past.value?.length ? clearButton : null}>
        <AlarmTable rows={past.value && causes(past.value)} source={past} ended />
      </Card>
    </>
  );
}

/** A hyperlink to the cluster link's page or, for several cluster links, to the list filtered by reason code. */
export function LinkNames({ first, count, code = "" }: { first: string; count: number; code?: string | undefined }) {
  const name = first.length > 32 ? `${first.slice(0, 31)}…` : first;
  if (count === 1) return <a href={linkHref(first)}>{name}</a>;
  return <a href={at(`/cluster-linking?search=${encodeURIComponent(code)}`)}>{t("links.several", { name, count: count - 1 })}</a>;
}

export function AlarmTable({ rows, source, ended }: { rows: Cause[] | undefined; source: Polled<unknown>; ended?: boolean }) {
  const what = ({ alarm, links }: Cause) => {
    const code = alarmReason(alarm);
    return (
      <>
        <Tag tone={ended ? "off" : reasonTone(code ?? "")}>{links[0] ? <LinkNames first={links[0]} count={links.length} code={ended ? "" : code} /> : alarm.name}</Tag>
        <p>{sayAlarm(alarm)}</p>
      </>
    );
  };
  return (
    <div class="alarms">
      <Table
        label={t(ended ? "alarms.history" : "alarms.active")}
        rows={rows}
        source={source}
        none={t(ended ? "alarms.history.none" : "alarms.none")}
        columns={[
          [t("alarms.cause"), what],
          [t("nodes.title"), (row) => (row.nodes.length > 1 ? <span title={row.nodes.join("\n")}>{t("count.nodes", { count: row.nodes.length })}</span> : (row.nodes[0] ?? "–"))],
          [t("alarms.start"), (row) => <When at={row.alarm.activate_at} />],
          [t("alarms.duration"), (row) => showDuration(row.alarm.duration ?? 0)],
        ]}
      />
    </div>
  );
}
