/**
 * One stream of server-sent events for the whole dashboard. An event names the kind of data that changed, and
 * components that show such data fetch it again. Without the stream, pages poll every few seconds.
 *
 * The stream is read with fetch, because EventSource cannot send the token.
 */
import { effect, signal } from "@preact/signals";
import { stream } from "../api/client";
import { session } from "./session";

export type Topic = "cluster" | "links" | "alarms";

/** Whether the event stream is connected. */
export const live = signal(false);

const listeners = new Map<Topic, Set<() => void>>();

/** Calls `changed` on each event of the topic. Returns a function that unsubscribes. */
export function listen(topic: Topic, changed: () => void): () => void {
  const all = listeners.get(topic) ?? new Set();
  listeners.set(topic, all.add(changed));
  return () => void all.delete(changed);
}

const RETRY_MS = 2_000;
const RETRY_MAX_MS = 30_000;
/** The server sends a keep-alive comment every 5 s, so a stream that is silent for this long is considered dead. */
const SILENCE_MS = 20_000;

/** Parses the complete server-sent events in `text`, and returns the incomplete remainder as `rest`. */
export function eventsOf(text: string): { events: { name: string; data: string }[]; rest: string } {
  const blocks = text.split("\n\n");
  const rest = blocks.pop() ?? "";
  const events = blocks.flatMap((block) => {
    const field = (start: string) => block.split("\n").find((line) => line.startsWith(start))?.slice(start.length);
    const name = field("event: ");
    return name ? [{ name, data: field("data: ") ?? "" }] : [];
  });
  return { events, rest };
}

async function follow(stop: AbortSignal): Promise<void> {
  const silence = new AbortController();
  const reader = await stream("/events", AbortSignal.any([stop, silence.signal]));
  live.value = true;
  let kept = "";
  for (;;) {
    const timer = setTimeout(() => silence.abort(), SILENCE_MS);
    const { done, value } = await reader.read().finally(() => clearTimeout(timer));
    if (done) return;
    const { events, rest } = eventsOf(kept + value);
    kept = rest;
    // Notify for a new stream's initial events too: they may be newer than the data that a page has just fetched.
    events.forEach(({ name }) => listeners.get(name as Topic)?.forEach((changed) => changed()));
  }
}

/** Keeps the event stream connected while a user is logged in and the tab is visible. */
export function start(): void {
  let stop: AbortController | undefined;
  const run = async (signal: AbortSignal) => {
    let pause = RETRY_MS;
    while (!signal.aborted) {
      const began = Date.now();
      await follow(signal).catch(() => undefined);
      live.value = false;
      pause = Date.now() - began > RETRY_MAX_MS ? RETRY_MS : Math.min(pause * 2, RETRY_MAX_MS);
      if (!signal.aborted) await new Promise((done) => setTimeout(done, pause));
    }
  };
  const restart = () => {
    stop?.abort();
    stop = undefined;
    live.value = false;
    if (!session.peek()?.token || document.hidden) return;
    stop = new AbortController();
    void run(stop.signal);
  };
  effect(() => {
    void session.value?.token;
    restart();
  });
  document.addEventListener("visibilitychange", restart);
}
