/** Turns a link's events into timeline rows with a span for each state, and into a list of recent errors. */
import type { LinkEvent, Reason } from "../api/types";
import { toneOf, type Tone } from "./status";

export interface Span {
  from: number;
  to: number;
  tone: Tone;
  /** The connection state during this span. */
  state: string;
}

export interface Lane {
  part: string;
  node: string;
  spans: Span[];
  /** Number of times that the connection recovered after a loss. */
  reconnects: number;
}

/** Colours from most to least severe. A row with several connections shows the most severe. */
const WORST: readonly Tone[] = ["bad", "warn", "busy", "good", "off"];

function worst(states: Iterable<string>): { tone: Tone; state: string } {
  let found: { tone: Tone; state: string } = { tone: "off", state: "stopped" };
  for (const state of states) {
    const tone = toneOf(state);
    if (WORST.indexOf(tone) < WORST.indexOf(found.tone)) found = { tone, state };
  }
  return found;
}

/** Builds one timeline row per link part and node, oldest span first. `events` may be in any order. */
export function lanes(events: readonly LinkEvent[], now: number): Lane[] {
  const byLane = new Map<string, LinkEvent[]>();
  for (const event of events) {
    const key = `${event.part}\n${event.node ?? ""}`;
    const own = byLane.get(key);
    if (own) own.push(event);
    else byLane.set(key, [event]);
  }
  const found = [...byLane].map(([key, own]) => {
    const [part = "", node = ""] = key.split("\n");
    return { part, node, ...spansOf(own, now) };
  });
  return found.sort((a, b) => b.part.localeCompare(a.part) || a.node.localeCompare(b.node));
}

function spansOf(events: LinkEvent[], now: number): { spans: Span[]; reconnects: number } {
  const spans: Span[] = [];
  const states = new Map<string, string>();
  let reconnects = 0;
  let wasUp = false;
  let lost = false;
  for (const event of [...events].sort((a, b) => Date.parse(a.at) - Date.parse(b.at))) {
    const at = Math.min(Date.parse(event.at), now);
    if (Number.isNaN(at)) continue;
    states.set(event.who, event.state);
    const next = worst(states.values());
    // A new route sync ("bootstrapping") keeps the connection, so it does not count as a loss.
    lost ||= wasUp && next.tone !== "good" && next.state !== "bootstrapping";
    if (next.tone === "good") {
      if (lost) reconnects += 1;
      wasUp = true;
      lost = false;
    }
    const last = spans.at(-1);
    if (last) last.to = at;
    if (last?.tone === next.tone) {
      last.state = next.state;
      continue;
    }
    spans.push({ from: at, to: at, ...next });
  }
  const last = spans.at(-1);
  if (last) last.to = now;
  return { spans, reconnects };
}

/** Minimum time range of the timeline, so that it is readable for a new link. */
const WINDOW_MIN_MS = 120_000;

/** The time range shown: from the first event until now, and at least two minutes. */
export function windowOf(all: readonly Lane[], now: number): { from: number; to: number } {
  const first = Math.min(now, ...all.flatMap((lane) => lane.spans.slice(0, 1).map((span) => span.from)));
  return { from: Math.min(first, now - WINDOW_MIN_MS), to: now };
}

export interface PastError {
  reason: Reason;
  at: string;
  nodes: string[];
  count: number;
}

/** The latest error for each reason code, newest first. `events` must be oldest first, as the server sends them. */
export function lastErrors(events: readonly LinkEvent[], most: number): PastError[] {
  const found = new Map<string, PastError>();
  for (const event of [...events].reverse()) {
    const reason = errorOf(event);
    if (!reason) continue;
    const known = found.get(reason.code) ?? { reason, at: event.at, nodes: [], count: 0 };
    known.count += 1;
    if (event.node && !known.nodes.includes(event.node)) known.nodes.push(event.node);
    found.set(reason.code, known);
  }
  return [...found.values()].slice(0, most);
}

/** The event's error, if any. A healthy state may still carry the previous state's reason, which is ignored. */
export function errorOf(event: LinkEvent): Reason | undefined {
  if (!event.reason || !["bad", "warn"].includes(toneOf(event.state))) return undefined;
  return { code: event.reason, message: event.message ?? "", ...(event.advice ? { advice: event.advice } : {}) };
}
