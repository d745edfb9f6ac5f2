/** The certificates of all nodes; the first to expire comes first. */
import { api } from "../api/endpoints";
import type { Certificate } from "../api/types";
import { t, word } from "../i18n";
import { usePoll } from "../state/poll";
import { Card, PageHead, When } from "../ui/blocks";
import { Tag } from "../ui/controls";
import { Table } from "../ui/table";

const WARN_DAYS = 30;
const URGENT_DAYS = 7;

/** Merges identical certificates of several nodes into one row. */
function grouped(all: Certificate[]) {
  const rows = new Map<string, Omit<Certificate, "node"> & { nodes: Set<string> }>();
  for (const { node, ...rest } of all) {
    const key = JSON.stringify(rest);
    rows.set(key, { ...rest, nodes: new Set(rows.get(key)?.nodes).add(node) });
  }
  return [...rows.values()];
}

function Left({ until }: { until: string | undefined }) {
  if (!until) return <Tag tone="bad">{t("certificates.unreadable")}</Tag>;
  const count = Math.floor((Date.parse(until) - Date.now()) / 86_400_000);
  const text = count < 0 ? t("expired") : count === 0 ? t("certificates.hours") : t("certificates.days", { count });
  return <Tag tone={count < URGENT_DAYS ? "bad" : count < WARN_DAYS ? "warn" : "good"}>{text}</Tag>;
}

export function Certificates() {
  const polled = usePoll((signal) => api.certificates({ signal }), 60_000, ["certificates"]);
  return (
    <>
      <PageHead title={t("menu.certificates")} lead={t("certificates.lead")} />
      <Card>
        <Table
          label={t("menu.certificates")}
          rows={polled.value && grouped(polled.value.data)}
          source={polled}
          none={t("certificates.none")}
          columns={[
            [t("certificates.usage"), (row) => [word("usage", row.usage), <p class="hint">{row.source}</p>]],
            [t("certificates.subject"), (row) => row.problem ?? row.subject],
            [t("nodes.title"), (row) => [...row.nodes].map((node) => <p key={node}>{node}</p>)],
            [t("expires"), (row) => <When at={row.expires_at} />],
            [t("status"), (row) => <Left until={row.expires_at} />],
          ]}
        />
      </Card>
    </>
  );
}
