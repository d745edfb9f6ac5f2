/** The routes of a link: topic filters learnt from the remote, and those announced to it. */
import { useEffect, useRef, useState } from "preact/hooks";
import { api } from "../../api/endpoints";
import type { LearntRoute, Page, SentRoute } from "../../api/types";
import { t } from "../../i18n";
import { Card, Empty, Failure } from "../../ui/blocks";
import { Button, Segmented, Skeleton, Tag } from "../../ui/controls";
import { Search, useSettled } from "../../ui/search";
import { usePages, VirtualTable, type Column } from "../../ui/virtual";
import { countOf } from "../list-page";

type Side = "learnt" | "sent";
interface Row {
  key: string;
  topic: string;
  text: string;
  stale: boolean;
}

const ofLearnt = (route: LearntRoute): Row => ({
  key: `${route.topic}\n${route.id}`,
  topic: route.topic,
  text: route.actors.join(", "),
  stale: route.stale,
});
const ofSent = (route: SentRoute): Row => ({
  key: `${route.topic}\n${route.subscription}`,
  topic: route.topic,
  text: (route.subscription === route.topic ? "" : `${route.subscription} · `) + route.nodes.join(", "),
  stale: false,
});

export function RouteBrowser({ name, learnt, first }: { name: string; first: Side; learnt: number | undefined }) {
  const [side, setSide] = useState(first);
  const [text, setText] = useState("");
  const filter = useSettled(text.trim());
  const rows = usePages<Row>(
    async ({ page, limit }, signal): Promise<Page<Row>> => {
      const answer = await api.linkRoutes(name, { page, limit, filter: filter || undefined }, { signal });
      const data = side === "learnt" ? answer.learnt.map(ofLearnt) : answer.sent.map(ofSent);
      // `hasnext` covers both lists, so `usePages` detects the end of this list by a short page.
      return { data, meta: { limit, hasnext: answer.meta.hasnext } };
    },
    `${name}\n${side}\n${filter}`,
  );
  const refresh = useRef<(() => void) | undefined>(undefined);
  useEffect(() => {
    // Refresh when the route count changes. The first run does nothing, because the list is already loading.
    refresh.current?.();
    refresh.current = rows.refresh;
  }, [learnt]);
  const columns: Column<Row>[] = [
    {
      name: "topic",
      title: t("routes.filter"),
      cell: (row) => (
        <span class="mono cut" title={row.topic}>
          {row.topic}
        </span>
      ),
    },
    {
      name: "actors",
      title: t(side === "learnt" ? "routes.actors" : "routes.source"),
      cell: (row) => (
        <span class="cut" title={row.text}>
          {row.stale ? <Tag tone="warn">{t("state.stale")}</Tag> : null} {row.text || "–"}
        </span>
      ),
    },
  ];
  return (
    <Card
      title={t("routes.browser")}
      actions={
        <Button small icon="refresh" onClick={rows.refresh}>
          {t("stats.refresh")}
        </Button>
      }
    >
      <p class="soft routes-hint">{t("routes.hint")}</p>
      <div class="tools">
        <Segmented
          label={t("routes.side")}
          value={side}
          options={[
            { value: "learnt", text: t("routes.learnt") },
            { value: "sent", text: t("routes.sent") },
          ]}
          onChange={setSide}
        />
        <Search value={text} onInput={setText} label={t("routes.search")} />
        <span class="soft">{countOf(rows, "count.routes")}</span>
      </div>
      <Failure error={rows.error} retry={rows.refresh} />
      {rows.loading ? <Skeleton /> : null}
      {!rows.loading && !rows.error && rows.count === 0 ? <Empty title={t(filter ? "search.none" : side === "learnt" ? "routes.none" : "routes.none.sent")} doubt={rows.doubt} /> : null}
      {rows.count > 0 ? (
        <VirtualTable label={t("routes.browser")} class="two-columns" rows={rows} columns={columns} rowKey={(row) => row.key} rowHeight={38} phoneRowHeight={58} />
      ) : null}
    </Card>
  );
}
