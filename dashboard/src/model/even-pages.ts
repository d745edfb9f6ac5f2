/** Makes fixed-size pages from an API whose pages vary in size, such as the list of retained messages. */
import type { Page } from "../api/types";

/** Reads up to `limit` rows. The returned cursor is the server's cursor plus the rows already used from that page. */
export async function evenPage<T>(read: (cursor: string) => Promise<Page<T>>, from: string | undefined, limit: number): Promise<Page<T>> {
  let [cursor, used] = JSON.parse(from ?? '["",0]') as [string, number];
  const data: T[] = [];
  // The loop ends because the server's cursor only moves forward, over a fixed number of shards.
  for (;;) {
    const page = await read(cursor);
    const taken = page.data.slice(used, used + limit - data.length);
    data.push(...taken);
    used += taken.length;
    if (used < page.data.length) return { data, meta: { limit, hasnext: true, cursor: JSON.stringify([cursor, used]) } };
    if (!page.meta.cursor) return { data, meta: { limit, hasnext: false } };
    [cursor, used] = [page.meta.cursor, 0];
  }
}
