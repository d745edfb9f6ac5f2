/** Fetches a value immediately and then periodically, while the tab is visible and a user is logged in. */
import { useCallback, useEffect, useRef, useState } from "preact/hooks";
import { online, retryTick } from "../api/client";
import { listen, live, type Topic } from "./live";
import { session } from "./session";

/** Polling interval while the event stream announces changes to the data. */
const LIVE_INTERVAL_MS = 20_000;
/**
 * After a change event, wait this multiple of the last request's duration before fetching again. This keeps a large,
 * constantly changing list from overloading the server and the browser.
 */
const REST = 3;
const REST_MAX_MS = 5_000;

export interface Polled<T> {
  value: T | undefined;
  /** The error of the last request, if it failed. `value` then still holds the previous result. */
  error: unknown;
  loading: boolean;
  refresh: () => void;
}

export function usePoll<T>(
  read: (signal: AbortSignal) => Promise<T>,
  everyMs: number,
  keys: readonly unknown[],
  /** Event topics that trigger a refresh. While the event stream is connected, polling slows down. */
  topics: readonly Topic[] = [],
): Polled<T> {
  const [state, setState] = useState<{ value: T | undefined; error: unknown; loading: boolean }>({
    value: undefined,
    error: undefined,
    loading: true,
  });
  const reader = useRef(read);
  reader.current = read;
  const [again, setAgain] = useState(0);
  const refresh = useCallback(() => setAgain((n) => n + 1), []);
  const token = session.value?.token;
  const tick = retryTick.value;
  const topicsKey = topics.join();

  // Different keys identify a different resource, so discard the value fetched for the old keys.
  const key = JSON.stringify(keys);
  const shown = useRef(key);
  if (shown.current !== key) {
    shown.current = key;
    state.value = undefined;
    state.loading = true;
    state.error = undefined;
  }

  useEffect(() => {
    if (!token) return undefined;
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    let running = false;
    let missed = false;
    let began = 0;
    let rested = 0;
    const round = async () => {
      if (running) return;
      running = true;
      missed = false;
      began = Date.now();
      // A value that is not polled has no later request, so fetch it even in a hidden tab.
      if (!document.hidden || everyMs === 0) {
        try {
          const value = await reader.current(stop.signal);
          if (!stop.signal.aborted) setState({ value, error: undefined, loading: false });
        } catch (error) {
          if (!stop.signal.aborted) setState((old) => ({ value: old.value, error, loading: false }));
        }
      }
      running = false;
      rested = Date.now() + Math.min((Date.now() - began) * REST, REST_MAX_MS);
      // Schedule the next request only after this one ends, so that slow responses do not pile up. An unreachable
      // server is retried soon, even on pages that do not poll.
      const streamed = topics.length > 0 && live.peek() && everyMs > 0;
      const usual = streamed ? Math.max(LIVE_INTERVAL_MS, everyMs) : everyMs > 0 ? everyMs : online.peek() ? 0 : 5000;
      // A change event during the request may not be reflected in the response, so fetch again soon.
      const pause = missed ? Math.max(rested - Date.now(), 1) : usual;
      if (!stop.signal.aborted && pause > 0) timer = setTimeout(round, pause);
    };
    const seen = () => {
      if (document.hidden || everyMs === 0) return;
      clearTimeout(timer);
      void round();
    };
    const changed = () => {
      missed = running;
      if (running) return;
      clearTimeout(timer);
      const rest = rested - Date.now();
      if (rest > 0) timer = setTimeout(round, rest);
      else void round();
    };
    const ends = topics.map((topic) => listen(topic, changed));
    // Refresh when the event stream disconnects, because the next poll was scheduled at the slow interval.
    if (topics.length > 0) ends.push(live.subscribe((up) => void (up || timer === undefined || changed())));
    document.addEventListener("visibilitychange", seen);
    void round();
    return () => {
      ends.forEach((end) => end());
      stop.abort();
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", seen);
    };
  }, [key, everyMs, topicsKey, again, tick, token]);

  return { ...state, refresh };
}
