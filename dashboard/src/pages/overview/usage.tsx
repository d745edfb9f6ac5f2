/** What uses the memory and the disk of each node, and their limits. */
import { api } from "../../api/endpoints";
import type { NodeUsage, UsagePart } from "../../api/types";
import { t, word } from "../../i18n";
import { partial } from "../../model/status";
import { showBytes } from "../../model/units";
import { largest } from "../../model/usage";
import { usePoll } from "../../state/poll";
import { Card, Facts, noteOf } from "../../ui/blocks";
import { Table } from "../../ui/table";

/** Each request makes every node scan its sessions and its data folder. */
const EVERY_MS = 15_000;

export function Usage() {
  const polled = usePoll((signal) => api.usage({ signal }), EVERY_MS, ["usage"]);
  const rows = polled.value?.data;
  const silent = polled.value?.meta.unreachable?.length ?? 0;
  return (
    <Card title={t("resources.title")} class="span2 resources" {...noteOf(partial((rows?.length ?? 0) + silent, silent))}>
      <Table
        label={t("resources.title")}
        rows={rows}
        source={polled}
        columns={[
          [t("node"), (row) => row.node],
          [t("nodes.memory"), (row) => <Memory {...row.memory} />],
          [t("resources.disk"), (row) => <Disk {...row.disk} />],
        ]}
      />
    </Card>
  );
}

function Memory({ used_bytes, limit_bytes, high, parts }: NodeUsage["memory"]) {
  const used = showBytes(used_bytes);
  return (
    <>
      <p class={high ? "complaint" : ""}>{limit_bytes ? t("budget.used", { used, limit: showBytes(limit_bytes) }) : used}</p>
      <Parts parts={parts} retained={t("figures.retained")} />
    </>
  );
}

function Disk({ used_bytes, capacity_bytes, free_bytes = 0, reserve_bytes, at_reserve, parts }: NodeUsage["disk"]) {
  const used = showBytes(used_bytes);
  const sizes = { used, free: showBytes(free_bytes), reserve: showBytes(reserve_bytes) };
  return (
    <>
      <p class={at_reserve ? "complaint" : ""}>{capacity_bytes ? t("resources.space", { ...sizes, capacity: showBytes(capacity_bytes) }) : used}</p>
      <Parts parts={parts} retained={t("resources.state")} />
    </>
  );
}

function Parts({ parts, retained }: { parts: UsagePart[]; retained: string }) {
  const { shown, more, moreBytes } = largest(parts);
  const name = ({ kind, link }: UsagePart) => (link ? t("resources.link", { name: link }) : kind === "retained" ? retained : word("resources.kind", kind));
  const items = shown.map((part): [string, string] => [name(part), showBytes(part.bytes)]);
  if (more > 0) items.push([t("resources.more", { count: more }), showBytes(moreBytes)]);
  return <Facts items={items} />;
}
