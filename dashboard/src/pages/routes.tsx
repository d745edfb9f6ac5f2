import { api } from "../api/endpoints";
import type { Route } from "../api/types";
import { t } from "../i18n";
import { everywhere } from "../model/statistics";
import { usePages, type Column } from "../ui/virtual";
import { ListPage, useListSearch, useTotal } from "./list-page";

/** Lists a route's destinations: nodes with ordinary subscribers, then each shared group with its nodes. */
export function whoWants(row: Route): string {
  const groups = (row.groups ?? []).map((group) => `$share/${group.group} (${group.nodes.map((one) => one.node).join(", ")})`);
  return [...row.nodes, ...groups].join(", ") || "–";
}

export function Routes() {
  const search = useListSearch();
  const total = useTotal((rows) => everywhere(rows, "routes"));
  const rows = usePages(
    ({ limit, cursor }, signal) => api.routes({ limit, cursor, like_topic: search.settled || undefined }, { signal }),
    search.settled,
  );
  const columns: Column<Route>[] = [
    { name: "topic", title: t("routes.filter"), cell: (row) => <span class="mono cut" title={row.topic}>{row.topic}</span> },
    { name: "node", title: t("routes.nodes"), cell: (row) => <span class="cut" title={whoWants(row)}>{whoWants(row)}</span> },
  ];
  return (
    <ListPage
      title={t("menu.routes")}
      class="two-columns"
      search={search}
      searchLabel={t("routes.search")}
      none={t("routes.none.local")}
      total={search.settled ? undefined : total}
      counted="count.routes"
      rows={rows}
      columns={columns}
      rowKey={(row) => row.topic}
      phoneRowHeight={58}
    />
  );
}
