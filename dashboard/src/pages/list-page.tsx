/** The shared layout of list pages such as clients and routes: search box, row count and virtual table. */
import { useEffect, useState } from "preact/hooks";
import { api } from "../api/endpoints";
import type { NodeNumbers } from "../api/types";
import { t, type Key } from "../i18n";
import { keepParam, page, param } from "../router";
import { usePoll } from "../state/poll";
import type { Children } from "../ui/icons";
import { Empty, Failure, PageHead } from "../ui/blocks";
import { Button, Choice, Skeleton } from "../ui/controls";
import { Search, useSettled } from "../ui/search";
import { VirtualTable, type Column, type Paged } from "../ui/virtual";

export interface ListSearch {
  text: string;
  settled: string;
  setText: (text: string) => void;
}

/** Like `useState`, but keeps the value in a query parameter of the URL. */
export function useParam(name: string): [string, (value: string) => void] {
  const here = page.value;
  const [value, set] = useState(() => param(name));
  // Read the parameter again after navigation: the menu opens the same page without it.
  useEffect(() => set(param(name)), [here, name]);
  const change = (next: string) => {
    keepParam(name, next);
    set(next);
  };
  return [value, change];
}

export function useListSearch(): ListSearch {
  const [text, setText] = useParam("search");
  return { text, settled: useSettled(text.trim()), setText };
}

/**
 * The total row count, from the nodes' statistics, because pages carry no total. Undefined if a node is unreachable.
 */
export function useTotal(read: (rows: NodeNumbers[]) => number | undefined): number | undefined {
  const stats = usePoll((signal) => api.stats({ signal }), 10_000, ["stats"]).value ?? [];
  return stats.some((row) => !row.reachable) ? undefined : read(stats);
}

/** The row count as text. Empty while loading or after an error, so that a failure does not look like an empty list. */
export function countOf(rows: Paged<unknown>, counted: Key, total = 0): string {
  if (rows.loading || rows.error) return "";
  return t(counted, { count: !rows.more && rows.doubt.missing.length === 0 ? rows.known : total > rows.known ? total : `${rows.known}+` });
}

/** The selector of the field to search, from the server's parameter for each field to its label. */
export function useSearchBy(fields: Record<string, Key>): { by: string; label: string; selector: Children } {
  const [asked, setBy] = useParam("by");
  const options = Object.entries(fields).map(([value, key]) => ({ value, text: t(key) }));
  const { value = "", text = "" } = options.find((one) => one.value === asked) ?? options[0] ?? {};
  return { by: value, label: text, selector: <Choice label={t("search.by")} value={value} options={options} onChange={setBy} /> };
}

export function ListPage<T>(props: {
  title: string;
  class: string;
  search: ListSearch;
  searchLabel: string;
  /** Optional selectors shown before the search box, such as the field to search. */
  searchBy?: Children;
  none: string;
  /** Shown instead of `none` during a search. */
  noMatch?: string;
  /** Translation key of the row count, such as "45 clients". */
  counted: Key;
  lead?: string;
  actions?: Children;
  /** Why the search cannot be run. */
  problem?: string | undefined;
  /** Total number of rows without a search, if known. */
  total?: number | undefined;
  /** Replaces the row count if the rows are only a selection. */
  selection?: string | undefined;
  rows: Paged<T>;
  columns: readonly Column<T>[];
  rowKey: (row: T) => string;
  phoneRowHeight: number;
}) {
  const { rows, search, total } = props;
  return (
    <>
      <PageHead title={props.title} lead={props.lead ?? ""}>
        <Button icon="refresh" onClick={rows.refresh}>
          {t("stats.refresh")}
        </Button>
        {props.actions}
      </PageHead>
      <div class="tools">
        {props.searchBy}
        <Search value={search.text} onInput={search.setText} label={props.searchLabel} />
        <span class="soft" role="status">
          {props.problem ?? props.selection ?? countOf(rows, props.counted, total)}
        </span>
      </div>
      <Failure error={rows.error} retry={rows.refresh} />
      {rows.loading ? <Skeleton /> : null}
      {!rows.loading && !rows.error && !props.problem && rows.count === 0 ? <Empty title={search.settled ? (props.noMatch ?? t("search.none")) : props.none} doubt={rows.doubt} /> : null}
      {rows.count > 0 ? (
        <VirtualTable
          label={props.title}
          class={`tall ${props.class}`}
          rows={rows}
          columns={props.columns}
          rowKey={props.rowKey}
          rowHeight={42}
          phoneRowHeight={props.phoneRowHeight}
        />
      ) : null}
    </>
  );
}
