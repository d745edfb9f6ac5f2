/** Filtering and sorting of the link list. */
import type { Link, Reason } from "../api/types";
import { overlap } from "./finding";
import { linkReason, linkWord, type GuideWord } from "./status";

export const WORST_FIRST: readonly GuideWord[] = ["disconnected", "inconsistent", "stalled", "waiting", "connecting", "paused", "running", "stopped"];
/** Filter value for links that are enabled but not running; the overview counts the same links. */
export const NOT_RUNNING = "not_running";

const names = new Intl.Collator("en", { numeric: true });
const ORDERS = new Map<string, (a: Link, b: Link) => number>([
  ["name", (a, b) => names.compare(a.name, b.name)],
  ["status", (a, b) => WORST_FIRST.indexOf(linkWord(a)) - WORST_FIRST.indexOf(linkWord(b))],
  ["server", (a, b) => names.compare(a.server, b.server)],
  ["routes", (a, b) => (b.routes ?? 0) - (a.routes ?? 0)],
]);
export const SORTS = [...ORDERS.keys()];

export function arrange(links: readonly Link[], { search = "", state = "", sort = "" }): Link[] {
  const text = search.trim().toLowerCase();
  const inState = (link: Link) => state === "" || (state === NOT_RUNNING ? link.enable && linkWord(link) !== "running" : linkWord(link) === state);
  // Only a text with levels counts as a topic. Otherwise a search for a name would find every link with `#`.
  const isTopic = text.includes("/") && !text.includes("://");
  const found = (link: Link) => {
    const filters = [...link.topics, ...(link.send ?? [])];
    if (isTopic && filters.some((filter) => overlap(filter, search.trim()))) return true;
    return linkReason(link)?.code === text || [link.name, link.server, ...filters].some((part) => part.toLowerCase().includes(text));
  };
  return links.filter((link) => inState(link) && found(link)).sort((a, b) => ORDERS.get(sort)?.(a, b) || names.compare(a.name, b.name));
}

export interface Trouble {
  reason: Reason;
  first: Link;
  count: number;
}

/** Groups the links that are not running by reason, the most severe first. */
export function troubles(links: readonly Link[]): Trouble[] {
  const found = new Map<string, Trouble>();
  for (const link of arrange(links, { state: NOT_RUNNING, sort: "status" })) {
    const reason = linkReason(link);
    if (!reason) continue;
    const known = found.get(reason.code) ?? { reason, first: link, count: 0 };
    found.set(reason.code, { ...known, count: known.count + 1 });
  }
  return [...found.values()];
}
