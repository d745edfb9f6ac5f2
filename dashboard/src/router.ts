/** Client-side routing between the dashboard's pages (U-1). */
import { signal } from "@preact/signals";
import { at, root } from "./root";

export const LINK_TABS = ["overview", "history", "topics", "buffer", "routes", "events", "settings"] as const;
export type LinkTab = (typeof LINK_TABS)[number];

/** Pages whose name is their path. */
const PLAIN = ["sites", "clients", "subscriptions", "routes", "retained", "console", "trace", "topics", "alarms", "audit", "users", "api-keys", "mqtt-users", "rules", "certificates", "banned", "listeners", "join-tokens"] as const;
export type PlainPage = (typeof PLAIN)[number];

export type Page =
  | { page: "overview" }
  | { page: "links" }
  | { page: "link-create" }
  | { page: "link"; name: string; tab: LinkTab }
  | { page: "topic-tester"; topic: string }
  | { page: "client"; id: string; queue: boolean }
  | { page: PlainPage }
  | { page: "unknown" };

export function parse(path: string, search: string): Page {
  const parts = path.split("/").filter(Boolean);
  const query = new URLSearchParams(search);
  const [first, second, ...rest] = parts;
  if (first === undefined) return { page: "overview" };
  if (rest.length > 0) return { page: "unknown" };
  if (first === "cluster-linking") {
    if (second === undefined) return { page: "links" };
    // A link may be named "create". The URL of its detail page then has a `tab` parameter.
    if (second === "create" && !query.has("tab")) return { page: "link-create" };
    const name = decode(second);
    if (name === undefined) return { page: "unknown" };
    return { page: "link", name, tab: LINK_TABS.find((tab) => tab === query.get("tab")) ?? "overview" };
  }
  if (second !== undefined) return { page: "unknown" };
  switch (first) {
    case "topic-tester":
      return { page: "topic-tester", topic: query.get("topic") ?? "" };
    case "client":
      return { page: "client", id: query.get("id") ?? "", queue: query.get("tab") === "queue" };
    default:
      return { page: PLAIN.find((name) => name === first) ?? "unknown" };
  }
}

function decode(text: string): string | undefined {
  try {
    return decodeURIComponent(text);
  } catch {
    return undefined;
  }
}

export function linkHref(name: string, tab: LinkTab = "overview"): string {
  const query = tab !== "overview" || name === "create" ? `?tab=${tab}` : "";
  return at(`/cluster-linking/${encodeURIComponent(name)}${query}`);
}

/** The URL of a client's page. The ID goes in the query, because it may be any string, even `..`. */
export const clientHref = (id: string): string => at(`/client?id=${encodeURIComponent(id)}`);
export const queueHref = (id: string): string => `${clientHref(id)}&tab=queue`;

const here = (): Page =>
  typeof location === "undefined" ? { page: "overview" } : parse(location.pathname.slice(root.length - 1), location.search);

export const page = signal<Page>(here());

/** Reads a query parameter. State that is kept in the URL survives a reload, a login and the Back button. */
export function param(name: string): string {
  return new URLSearchParams(location.search).get(name) ?? "";
}

export function keepParam(name: string, value: string): void {
  const query = new URLSearchParams(location.search);
  if (value === "") query.delete(name);
  else query.set(name, value);
  const text = query.toString();
  history.replaceState(position, "", location.pathname + (text ? `?${text}` : ""));
}

/** Called before navigating away. A form with unsaved changes sets it to ask for confirmation. */
let guard: (() => Promise<boolean>) | undefined;
export function guardLeaving(ask: typeof guard): void {
  guard = ask;
}

/** Runs `leave` immediately or, if there are unsaved changes, once the user agrees to discard them. */
export function whenFree(leave: () => void): void {
  if (!guard) return leave();
  void guard().then((agreed) => {
    if (!agreed) return;
    guard = undefined;
    leave();
  });
}

/** Index of the current history entry. Each entry stores its index as its state. */
let position = 0;

export function go(href: string, how: "push" | "replace" = "push"): void {
  // Ignore navigation to the current URL: the form would keep its unsaved changes but lose its guard.
  if (guard && href === location.pathname + location.search) return;
  whenFree(() => {
    if (how === "push") history.pushState(++position, "", href);
    else history.replaceState(position, "", href);
    page.value = here();
    window.scrollTo(0, 0);
  });
}

export function startRouter(): void {
  position = Number(history.state ?? 0);
  let undone = 0;
  addEventListener("popstate", () => {
    const steps = Number(history.state ?? 0) - position;
    if (!guard) {
      position += steps;
      page.value = here();
    } else if (steps !== 0) {
      // The Back button cannot be cancelled, so undo the step, and repeat it if the user confirms.
      undone = steps;
      history.go(-steps);
    } else whenFree(() => history.go(undone));
  });
  document.addEventListener("click", (event) => {
    if (event.defaultPrevented || event.button !== 0 || event.metaKey || event.ctrlKey || event.shiftKey) return;
    const anchor = (event.target as Element | null)?.closest?.("a");
    const href = anchor?.getAttribute("href");
    if (!anchor || !href?.startsWith(root) || anchor.getAttribute("target") || anchor.hasAttribute("download")) return;
    event.preventDefault();
    go(href);
  });
}
