/** Fetches a value immediately and then periodically, while the tab is visible and a user is logged in. */
import { useCallback, useEffect, useRef, useState } from "preact/hooks";
import { online, Refusal, retryTick, takeDoubt } from "../api/client";
import { CERTAIN, isDoubtful, type Doubt } from "../model/doubt";
import { useDoubt } from "./doubts";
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
/** Longest polling interval after a failed or doubtful answer, so that its notice ends soon after its cause. */
const DOUBT_INTERVAL_MS = 5_000;
/** A value counts as outdated once its refresh takes this long. The server waits 5 s for a silent node. */
const OVERDUE_MS = 8_000;

export interface Polled<T> {
  value: T | undefined;
  /** The error of the last request, if it failed. `value` then still holds the previous result. */
  error: unknown;
  /** Why `value` is not certain. The notice above the page shows it without further code. */
  doubt: Doubt;
  loading: boolean;
  refresh: () => void;
}

const outdated = <S extends { value: unknown; doubt: Doubt }>(old: S): S => ({ ...old, doubt: { ...old.doubt, outdated: old.value !== undefined } });

export function usePoll<T>(
  read: (signal: AbortSignal) => Promise<T>,
  everyMs: number,
  keys: readonly unknown[],
  /** Event topics that trigger a refresh. While the event stream is connected, polling slows down. */
  topics: readonly Topic[] = [],
): Polled<T> {
  const [state, setState] = useState<{ value: T | undefined; error: unknown; doubt: Doubt; loading: boolean }>({
    value: undefined,
    doubt: CERTAIN,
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
    state.doubt = CERTAIN;
  }

  useEffect(() => {
    if (!token) return undefined;
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    let running = false;
    let missed = false;
    let began = 0;
    let rested = 0;
    let isCertain = true;
    const update = (next: (old: typeof state) => typeof state) => void (stop.signal.aborted || setState(next));
    const fetchValue = async () => {
      const overdue = setTimeout(() => update(outdated), OVERDUE_MS);
      try {
        const value = await reader.current(stop.signal);
        const doubt = takeDoubt(stop.signal);
        isCertain = !isDoubtful(doubt);
        update(() => ({ value, error: undefined, doubt, loading: false }));
      } catch (error) {
        const doubt = takeDoubt(stop.signal);
        // That something does not exist is an answer, and the page says so itself.
        const isAbsent = error instanceof Refusal && error.status === 404;
        isCertain = false;
        update((old) => ({ ...(isAbsent ? { ...old, doubt } : outdated(old)), error, loading: false }));
      }
      clearTimeout(overdue);
    };
    const round = async () => {
      if (running) return;
      running = true;
      missed = false;
      began = Date.now();
      // A value that is not polled has no later request, so fetch it even in a hidden tab.
      if (!document.hidden || everyMs === 0) await fetchValue();
      running = false;
      rested = Date.now() + Math.min((Date.now() - began) * REST, REST_MAX_MS);
      // Schedule the next request only after this one ends, so that slow responses do not pile up. An unreachable
      // server is retried soon, even on pages that do not poll.
      const streamed = topics.length > 0 && live.peek() && everyMs > 0;
      const usual = streamed ? Math.max(LIVE_INTERVAL_MS, everyMs) : everyMs > 0 ? everyMs : online.peek() ? 0 : 5000;
      // A change event during the request may not be reflected in the response, so fetch again soon.
      const pause = missed ? Math.max(rested - Date.now(), 1) : isCertain ? usual : Math.min(usual, DOUBT_INTERVAL_MS);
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
    // A node that leaves or returns changes what every answer covers.
    const ends = (everyMs > 0 ? [...topics, "cluster" as const] : topics).map((topic) => listen(topic, changed));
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

  useDoubt(state.doubt);
  return { ...state, refresh };
}
