/** Groups the events of a trace into one timeline for each message. */
import type { TraceEvent } from "../api/traces";
import type { Tone } from "./status";

/** The steps of one message, or a single step of a client, such as a connection. */
export interface Timeline {
  key: string;
  steps: [TraceEvent, ...TraceEvent[]];
}

const LOST = new Set(["connect_refused", "connect_failed", "subscribe_refused", "denied", "refused", "dropped"]);
const UNWANTED = new Set(["no_subscriber", "not_requested", "retrying", "will_delayed", "not_retained", "not_sent"]);
const ARRIVED = new Set(["delivered", "acknowledged", "sent", "retained"]);

export function toneOf({ event, cause }: TraceEvent): Tone {
  if (LOST.has(event)) return "bad";
  if (event === "will_dropped") return cause === "normal" || cause === "changed_region" ? "off" : "warn";
  if (cause === "remote_unmatched") return "warn";
  // A message that waits has a cause, such as an offline client or a paused link.
  if (UNWANTED.has(event) || (cause && ["queued", "buffered", "link_changed"].includes(event))) return "warn";
  return ARRIVED.has(event) ? "good" : "off";
}

/** The timelines, newest first, each with its steps by time. */
export function timelines(events: readonly TraceEvent[]): Timeline[] {
  const all = new Map<string, Timeline>();
  const byTime = events.map((event, index) => ({ event, key: event.message_id ?? `#${index}` })).sort((a, b) => compare(a.event.time, b.event.time));
  for (const { event, key } of byTime) {
    const known = all.get(key);
    if (known) known.steps.push(event);
    else all.set(key, { key, steps: [event] });
  }
  return [...all.values()].reverse();
}

const compare = (a: string, b: string) => Number(a > b) - Number(a < b);

/** The subscribers and links that have got a message, or have it in their queue, and have not confirmed it. */
export function unconfirmed(steps: readonly TraceEvent[]): string[] {
  const isQos0 = steps.some((step) => step.qos === 0);
  const waiting = new Map<string, string>();
  const done = new Set<string>();
  for (const { event, cause, cluster, clientid, link } of steps) {
    const isOfLink = event === "buffered" || event === "sent" || (event === "dropped" && link !== undefined);
    const name = (isOfLink ? link : clientid) ?? "";
    const key = JSON.stringify([cluster, isOfLink, name]);
    // The clocks of two nodes may put an end before its beginning, so the order does not count.
    if (event === "delivered" ? isQos0 || cause === "qos0" : ["acknowledged", "sent", "dropped"].includes(event)) done.add(key);
    else if (["queued", "delivered", "buffered"].includes(event)) waiting.set(key, name);
  }
  return [...waiting].filter(([key]) => !done.has(key)).map(([, name]) => name);
}

export const hasProblem = ({ steps }: Timeline): boolean => unconfirmed(steps).length > 0 || steps.some((step) => ["bad", "warn"].includes(toneOf(step)));

/** Microseconds from one step to a later one. `Date` keeps only the milliseconds of a time. */
export function microsBetween(from: TraceEvent, to: TraceEvent): number {
  const rest = ({ time }: TraceEvent) => Number(time.slice(23, 26));
  return (Date.parse(to.time) - Date.parse(from.time)) * 1000 + rest(to) - rest(from);
}
