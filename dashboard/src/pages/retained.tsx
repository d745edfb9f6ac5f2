/** Retained messages: search by topic filter, read, delete. */
import { useState } from "preact/hooks";
import { api } from "../api/endpoints";
import type { Retained } from "../api/types";
import { t } from "../i18n";
import { evenPage } from "../model/even-pages";
import { topicProblem } from "../model/messages";
import { everywhere } from "../model/statistics";
import { showBytes } from "../model/units";
import { DeleteButton } from "../ui/attempt";
import { Cut, When } from "../ui/blocks";
import { Button } from "../ui/controls";
import { usePages, type Column } from "../ui/virtual";
import { ListPage, useListSearch, useTotal } from "./list-page";
import { RetainedMessage } from "./retained-message";

export function RetainedMessages() {
  const search = useListSearch();
  const [open, setOpen] = useState<Retained>();
  const topic = search.settled || "#";
  const problem = topicProblem(topic, "filter");
  const total = useTotal((rows) => everywhere(rows, "retained_messages"));
  const rows = usePages<Retained>(async ({ limit, cursor }, signal) => {
    if (problem) return { data: [], meta: { limit, hasnext: false } };
    return evenPage((from) => api.retained({ limit, cursor: from, topic }, { signal }), cursor, limit);
  }, topic);
  const actions = (row: Retained) => (
    <>
      <Button small kind="quiet" label={`${t("view")} ${row.topic}`} onClick={() => setOpen(row)}>
        {t("view")}
      </Button>
      <DeleteButton name={row.topic} question="retained.delete" remove={api.deleteRetained} done={rows.refresh} />
    </>
  );
  const columns: Column<Retained>[] = [
    { name: "topic", title: t("form.topic"), cell: (row) => <Cut mono text={row.topic} /> },
    { name: "size", title: t("retained.size"), end: true, cell: (row) => showBytes(row.payload_bytes) },
    { name: "from", title: t("retained.from"), cell: (row) => <Cut text={row.from_clientid} /> },
    { name: "at", title: t("time"), cell: (row) => <When at={row.publish_at} /> },
    { name: "actions", title: t("links.actions"), cell: actions },
  ];
  return (
    <>
      <ListPage
        title={t("menu.retained")}
        class="retained"
        search={search}
        searchLabel={t("retained.search")}
        problem={problem && t(problem)}
        none={t("retained.none")}
        noMatch={t("retained.no_match")}
        counted="count.messages"
        total={search.settled ? undefined : total}
        rows={rows}
        columns={columns}
        rowKey={(row) => row.topic}
        phoneRowHeight={48}
      />
      {open === undefined ? null : <RetainedMessage row={open} onClose={() => setOpen(undefined)} />}
    </>
  );
}
