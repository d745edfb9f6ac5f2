import { api } from "../api/endpoints";
import type { Subscription } from "../api/types";
import { t } from "../i18n";
import { topicProblem } from "../model/messages";
import { ofClients } from "../model/statistics";
import { clientHref } from "../router";
import { Cut } from "../ui/blocks";
import { NO_ROWS, usePages, type Column } from "../ui/virtual";
import { ListPage, useListSearch, useSearchBy, useTotal } from "./list-page";

export const flags = (row: Subscription) =>
  [row.suspended ? t("subscriptions.suspended") : "", row.restored ? t("subscriptions.restored") : "", row.nl ? "No Local" : "", row.rap ? "Retain As Published" : "", row.subid === undefined ? "" : `ID ${row.subid}`]
    .filter(Boolean)
    .join(", ") || "–";

export function Subscriptions() {
  const search = useListSearch();
  const { by, label, selector } = useSearchBy({ match_topic: "subscriptions.by.match", topic: "subscriptions.by.filter", clientid: "clients.id" });
  const problem = by !== "clientid" && search.settled ? topicProblem(search.settled, "filter") : undefined;
  // No message has the topic of a shared subscription, so such a text means the subscription itself.
  const field = by === "match_topic" && /^\$(share|queue)\//.test(search.settled) ? "topic" : by;
  const total = useTotal((rows) => ofClients(rows, "subscriptions"));
  const rows = usePages<Subscription>(
    async ({ limit, cursor }, signal) => (problem ? NO_ROWS : api.subscriptions({ limit, cursor, links: by === "clientid" && search.settled ? undefined : false, [field]: search.settled }, { signal })),
    `${by}\n${search.settled}`,
  );
  const columns: Column<Subscription>[] = [
    { name: "topic", title: t("routes.filter"), cell: (row) => <span class="mono cut" title={row.topic}>{row.topic}</span> },
    { name: "id", title: t("clients.id"), cell: (row) => <Cut mono text={row.clientid} href={clientHref(row.clientid)} /> },
    { name: "qos", title: "QoS", end: true, cell: (row) => row.qos ?? "–" },
    { name: "flags", title: t("subscriptions.options"), cell: (row) => <span class="cut">{flags(row)}</span> },
    { name: "node", title: t("node"), cell: (row) => <span class="cut">{row.node ?? "–"}</span> },
  ];
  return (
    <ListPage
      title={t("menu.subscriptions")}
      class="subscriptions"
      search={search}
      searchLabel={label}
      searchBy={selector}
      problem={problem && t(problem)}
      none={t("subscriptions.none")}
      total={search.settled ? undefined : total}
      counted="count.subscriptions"
      rows={rows}
      columns={columns}
      rowKey={(row) => `${row.clientid}\n${row.topic}`}
      phoneRowHeight={88}
    />
  );
}
