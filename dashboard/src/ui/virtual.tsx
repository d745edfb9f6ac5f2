/**
 * A table that renders only the visible rows of a paged list. Even 100,000 clients share one scroll bar, with at most a
 * few thousand rows in memory.
 */
import { useCallback, useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Page } from "../api/types";
import { session } from "../state/session";
import { retryTick, takeDoubt } from "../api/client";
import { CERTAIN, combined, type Doubt } from "../model/doubt";
import { useDoubt } from "../state/doubts";
import type { Children } from "./icons";

export interface Rows<T> {
  count: number;
  at: (index: number) => T | undefined;
  /** Called with the range of visible rows, so that their pages can be loaded. */
  see: (from: number, to: number) => void;
}

export const PAGE_ROWS = 200;
/** Maximum number of cached pages. An evicted page is fetched again when it scrolls back into view. */
const PAGES_MAX = 20;
/** Number of placeholder rows at the end while there are more pages. */
const MORE_ROWS = 12;

/** The result of a search that cannot be run. */
export const NO_ROWS: Page<never> = { data: [], meta: { limit: PAGE_ROWS, hasnext: false } };

export interface Paged<T> extends Rows<T> {
  /** Number of rows seen so far; `more` says whether further pages exist. */
  known: number;
  more: boolean;
  error: unknown;
  loading: boolean;
  refresh: () => void;
  /** Why the rows are not certain. */
  doubt: Doubt;
}

interface PageCache<T> {
  pages: Map<number, T[]>;
  /** The cursor of each page, by page index. The first page has none. */
  cursors: Map<number, string | undefined>;
  known: number;
  more: boolean;
  asked: Set<number>;
  doubt: Doubt;
  error: unknown;
}

function blank<T>(): PageCache<T> {
  return { pages: new Map(), cursors: new Map([[0, undefined]]), known: 0, more: false, asked: new Set(), doubt: CERTAIN, error: undefined };
}

/** The page to fetch: by cursor or, for endpoints without cursors, by page number starting at 1. */
export interface Wanted {
  page: number;
  cursor: string | undefined;
  limit: number;
}

export function usePages<T>(read: (wanted: Wanted, signal: AbortSignal) => Promise<Page<T>>, key: string): Paged<T> {
  const cache = useRef<PageCache<T>>(blank());
  const [, draw] = useState(0);
  const stop = useRef<AbortController>(new AbortController());
  const lastVisible = useRef(0);
  const reader = useRef(read);
  reader.current = read;
  const token = session.value?.token;
  const tick = retryTick.value;

  const load = useCallback(async (number: number, into = cache.current) => {
    if (into.asked.has(number) || !into.cursors.has(number)) return;
    into.asked.add(number);
    const signal = stop.current.signal;
    try {
      const wanted = { page: number + 1, cursor: into.cursors.get(number), limit: PAGE_ROWS };
      const page = await reader.current(wanted, signal);
      if (signal.aborted) return;
      into.pages.set(number, page.data);
      const seen = number * PAGE_ROWS + page.data.length;
      const last = !page.meta.hasnext || page.data.length < PAGE_ROWS;
      if (!last) into.cursors.set(number + 1, page.meta.cursor);
      if (seen >= into.known || last) {
        into.known = seen;
        into.more = !last;
      }
      into.doubt = combined([into.doubt, takeDoubt(signal)]);
      into.error = undefined;
      for (const old of [...into.pages.keys()]) {
        if (into.pages.size <= PAGES_MAX) break;
        if (Math.abs(old - number) > 3) {
          into.pages.delete(old);
          into.asked.delete(old);
        }
      }
    } catch (error) {
      if (signal.aborted) return;
      into.asked.delete(number);
      into.error = error;
    }
    draw((n) => n + 1);
  }, []);

  const restart = useCallback(() => {
    stop.current.abort();
    stop.current = new AbortController();
    cache.current = blank();
    lastVisible.current = 0;
    draw((n) => n + 1);
    void load(0);
  }, [load]);

  /** Reloads the list up to the visible rows, and keeps showing the old ones until then, so that it keeps its place. */
  const refresh = useCallback(() => {
    stop.current.abort();
    const mine = (stop.current = new AbortController());
    const next = blank<T>();
    const reload = async () => {
      // Each page gives the cursor of the next, so a failure or the list's end stops the loop.
      for (let page = 0; page <= lastVisible.current && next.cursors.has(page) && !mine.signal.aborted; page += 1) await load(page, next);
    };
    void reload().then(() => {
      if (mine.signal.aborted) return;
      cache.current = next;
      draw((n) => n + 1);
    });
  }, [load]);

  useEffect(() => {
    if (token) restart();
    return () => stop.current.abort();
  }, [key, token, tick, restart]);

  const see = useCallback(
    (from: number, to: number) => {
      if (cache.current.error) return;
      lastVisible.current = Math.floor(Math.max(to - 1, 0) / PAGE_ROWS);
      for (let page = Math.floor(from / PAGE_ROWS); page <= lastVisible.current; page += 1) {
        void load(page);
      }
    },
    [load],
  );

  const current = cache.current;
  useDoubt(current.doubt);
  return {
    count: current.known + (current.more ? MORE_ROWS : 0),
    known: current.known,
    more: current.more,
    at: (index) => cache.current.pages.get(Math.floor(index / PAGE_ROWS))?.[index % PAGE_ROWS],
    see,
    error: current.error,
    loading: current.pages.size === 0 && current.error === undefined,
    refresh: current.error === undefined ? refresh : restart,
    doubt: current.doubt,
  };
}

/** Wraps an in-memory list as `Rows`. */
export function listRows<T>(list: readonly T[]): Rows<T> {
  return { count: list.length, at: (index) => list[index], see: () => undefined };
}

export interface Column<T> {
  name: string;
  title: string;
  cell: (row: T) => Children;
  /** Right-aligns the column's header and cells. */
  end?: boolean;
}

interface TableProps<T> {
  label: string;
  class: string;
  rows: Rows<T>;
  columns: readonly Column<T>[];
  rowKey: (row: T) => string;
  rowHeight: number;
  phoneRowHeight: number;
}

const PHONE = "(max-width: 720px)";

export function usePhone(): boolean {
  const [phone, setPhone] = useState(() => matchMedia(PHONE).matches);
  useEffect(() => {
    const media = matchMedia(PHONE);
    const follow = () => setPhone(media.matches);
    media.addEventListener("change", follow);
    return () => media.removeEventListener("change", follow);
  }, []);
  return phone;
}

export function VirtualTable<T>(props: TableProps<T>) {
  const { rows, columns } = props;
  const phone = usePhone();
  const height = phone ? props.phoneRowHeight : props.rowHeight;
  const box = useRef<HTMLDivElement>(null);
  const [view, setView] = useState({ top: 0, height: 600 });
  useLayoutEffect(() => {
    const element = box.current;
    if (!element) return undefined;
    const measure = () => setView({ top: element.scrollTop, height: element.clientHeight || 600 });
    const watch = new ResizeObserver(measure);
    watch.observe(element);
    element.addEventListener("scroll", measure, { passive: true });
    return () => {
      watch.disconnect();
      element.removeEventListener("scroll", measure);
    };
  }, []);
  const from = Math.max(0, Math.floor(view.top / height) - 6);
  const to = Math.min(rows.count, Math.ceil((view.top + view.height) / height) + 6);
  useEffect(() => {
    if (rows.count > 0) rows.see(from, to);
  });
  const drawn = [];
  for (let index = from; index < to; index += 1) {
    const row = rows.at(index);
    drawn.push(
      <div
        role="row"
        class="vrow"
        key={row === undefined ? `#${index}` : props.rowKey(row)}
        aria-rowindex={index + 2}
        style={{ top: `${index * height}px`, height: `${height}px` }}
      >
        {columns.map((column) => (
          <div role="cell" key={column.name} class={`c-${column.name}${column.end ? " end" : ""}`} data-title={column.title}>
            {row === undefined ? <span class="ghost" /> : column.cell(row)}
          </div>
        ))}
      </div>,
    );
  }
  return (
    <div class={`vtable ${props.class}`} role="table" aria-label={props.label} aria-rowcount={rows.count + 1} ref={box} tabIndex={0}>
      <div role="rowgroup" class="vhead">
        <div role="row" aria-rowindex={1}>
          {columns.map((column) => (
            <div role="columnheader" key={column.name} class={`c-${column.name}${column.end ? " end" : ""}`}>
              {column.title}
            </div>
          ))}
        </div>
      </div>
      <div role="rowgroup" class="vbody" style={{ height: `${rows.count * height}px` }}>
        {drawn}
      </div>
    </div>
  );
}
