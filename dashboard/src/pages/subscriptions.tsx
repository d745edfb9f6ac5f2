import { api } from "../api/endpoints";
import type { Subscription } from "../api/types";
import { t, type Key } from "../i18n";
import { ofClients } from "../model/statistics";
import { clientHref } from "../router";
import { Cut } from "../ui/blocks";
import { usePages, type Column } from "../ui/virtual";
import { ListPage, useListSearch, useParam, useTotal } from "./list-page";

/** The search parameters that the server supports. */
const BY: { by: string; text: Key }[] = [
  { by: "match_topic", text: "subscriptions.by.match" },
  { by: "topic", text: "subscriptions.by.filter" },
  { by: "clientid", text: "clients.id" },
];

export const flags = (row: Subscription) =>
  [row.suspended ? t("subscriptions.suspended") : "", row.restored ? t("subscriptions.restored") : "", row.nl ? "No Local" : "", row.rap ? "Retain As Published" : "", row.subid === undefined ? "" : `ID ${row.subid}`]
    .filter(Boolean)
    .join(", ") || "–";

export function Subscriptions() {
  const search = useListSearch();
  const [asked, setBy] = useParam("by");
  const by = (BY.find((one) => one.by === asked) ?? BY[0])?.by ?? "";
  const total = useTotal((rows) => ofClients(rows, "subscriptions"));
  const rows = usePages(
    ({ limit, cursor }, signal) => api.subscriptions({ limit, cursor, links: by === "clientid" && search.settled ? undefined : false, [by]: search.settled || undefined }, { signal }),
    `${by}\n${search.settled}`,
  );
  const columns: Column<Subscription>[] = [
    { name: "topic", title: t("routes.filter"), cell: (row) => <span class="mono cut" title={row.topic}>{row.topic}</span> },
    { name: "id", title: t("clients.id"), cell: (row) => <Cut mono text={row.clientid} href={clientHref(row.clientid)} /> },
    { name: "qos", title: "QoS", end: true, cell: (row) => row.qos ?? "–" },
    { name: "flags", title: t("subscriptions.options"), cell: (row) => <span class="cut">{flags(row)}</span> },
    { name: "node", title: t("node"), cell: (row) => <span class="cut">{row.node ?? "–"}</span> },
  ];
  const chosen = BY.find((one) => one.by === by);
  return (
    <ListPage
      title={t("menu.subscriptions")}
      class="subscriptions"
      search={search}
      searchLabel={chosen ? t(chosen.text) : ""}
      searchBy={
        <select class="input compact" aria-label={t("search.by")} value={by} onChange={(event) => setBy(event.currentTarget.value)}>
          {BY.map((one) => (
            <option key={one.by} value={one.by}>
              {t(one.text)}
            </option>
          ))}
        </select>
      }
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
