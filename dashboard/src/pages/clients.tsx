/** The list of clients and offline sessions, congested ones first. Link connections are listed separately. */
import { api } from "../api/endpoints";
import type { Client } from "../api/types";
import { t, word } from "../i18n";
import { addressIn } from "../model/finding";
import { ofClients } from "../model/statistics";
import { showBytes, showCount } from "../model/units";
import { at } from "../root";
import { clientHref } from "../router";
import { Cut, When } from "../ui/blocks";
import { Choice } from "../ui/controls";
import { optionsOf } from "../ui/form";
import { NO_ROWS, PAGE_ROWS, usePages, type Column } from "../ui/virtual";
import { addressOf, ClientState, KickButton, nodeOf, queued } from "./client";
import { ListPage, useListSearch, useParam, useSearchBy, useTotal } from "./list-page";

/** The sort orders, each with the value that its extra column shows. */
const MEASURES = new Map<string, (client: Client) => string>([
  ["messages", (client) => (client.connected ? showCount(client.recv_msg + client.send_msg) : "–")],
  ["bytes", (client) => (client.connected ? showBytes(client.recv_oct + client.send_oct) : "–")],
  ["drops", (client) => showCount(client.mqueue_dropped)],
  ["reconnects", (client) => showCount(client.reconnects)],
]);

export function Clients() {
  const search = useListSearch();
  const [state, setState] = useParam("state");
  const [order, setOrder] = useParam("sort");
  const measure = MEASURES.get(order);
  const sort = measure ? order : "";
  const links = state === "links";
  const total = useTotal((rows) => ofClients(rows, "sessions"));
  const { by, label, selector } = useSearchBy({ like_clientid: "clients.id", like_username: "form.username", ip_address: "clients.address" });
  const wanted = by === "ip_address" && search.settled ? addressIn(search.settled) : search.settled;
  const rows = usePages<Client>(
    async ({ limit, cursor }, signal) => (wanted === undefined ? NO_ROWS : api.clients({ limit, cursor, links, sort, congested_first: !sort, [by]: wanted, conn_state: links ? "" : state }, { signal })),
    `${state}\n${sort}\n${by}\n${wanted}`,
  );
  const columns: Column<Client>[] = [
    { name: "id", title: t("clients.id"), cell: (row) => <Cut mono text={row.clientid} href={clientHref(row.clientid)} /> },
    { name: "user", title: t("form.username"), cell: (row) => <Cut text={row.username} /> },
    { name: "status", title: t("status"), cell: (row) => <ClientState client={row} /> },
    { name: "node", title: t("node"), cell: (row) => <Cut text={nodeOf(row)} /> },
    { name: "peer", title: t("clients.address"), cell: (row) => <Cut mono text={addressOf(row)} /> },
    { name: "queue", title: t("client.queued"), end: true, cell: (row) => showCount(queued(row)) },
    measure
      ? { name: "measure", title: word("measure", sort), end: true, cell: measure }
      : { name: "subs", title: t("clients.subscriptions"), end: true, cell: (row) => <Subscriptions of={row} /> },
    { name: "since", title: t("clients.since"), cell: (row) => <When at={row.connected_at} /> },
    { name: "actions", title: t("links.actions"), cell: (row) => (row.is_link ? null : <KickButton client={row} done={rows.refresh} small />) },
  ];
  const states = [
    { value: "", text: t("clients.all") },
    { value: "connected", text: t("clients.online") },
    { value: "disconnected", text: t("clients.offline") },
    { value: "links", text: t("clients.links") },
  ];
  return (
    <ListPage
      title={t("menu.clients")}
      class="clients"
      search={search}
      searchLabel={label}
      problem={wanted === undefined ? t("search.address.bad") : undefined}
      searchBy={[
        <Choice label={t("status")} value={state} options={states} onChange={setState} />,
        <Choice label={t("clients.order")} value={sort} options={[{ value: "", text: t("top.none") }, ...optionsOf("top", [...MEASURES.keys()])]} onChange={setOrder} />,
        selector,
      ]}
      total={state || sort || search.settled ? undefined : total}
      selection={sort && rows.known >= PAGE_ROWS ? t(state || search.settled || !total ? "count.top" : "count.top.of", { count: rows.known, total: total ?? 0 }) : undefined}
      counted={links ? "count.connections" : "count.clients"}
      none={t(state || sort ? "search.none" : "clients.none")}
      rows={rows}
      columns={columns}
      rowKey={(row) => `${row.clientid}@${row.node}`}
      phoneRowHeight={112}
    />
  );
}

/** The client's subscription count, as a hyperlink to the list of its subscriptions. */
function Subscriptions({ of }: { of: Client }) {
  if (!of.subscriptions_cnt) return <>{of.subscriptions_cnt ?? "–"}</>;
  return (
    <a href={at(`/subscriptions?by=clientid&search=${encodeURIComponent(of.clientid)}`)} aria-label={t("clients.subscriptions.of", { id: of.clientid, count: of.subscriptions_cnt })}>
      {of.subscriptions_cnt}
    </a>
  );
}
