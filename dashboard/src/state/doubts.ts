/** Collects the doubts about all answers that the page shows, for one notice above it. */
import { computed, signal } from "@preact/signals";
import { useLayoutEffect } from "preact/hooks";
import { online } from "../api/client";
import { CERTAIN, combined, isDoubtful, type Doubt } from "../model/doubt";

const shown = signal<readonly Doubt[]>([]);

export const pageDoubt = computed(() => combined([...shown.value, { ...CERTAIN, outdated: !online.value }]));

/** Adds a doubt to those of the page, while the component shows the answer. */
export function useDoubt(doubt: Doubt): void {
  useLayoutEffect(() => {
    if (!isDoubtful(doubt)) return undefined;
    const own = { ...doubt };
    shown.value = [...shown.peek(), own];
    return () => void (shown.value = shown.peek().filter((one) => one !== own));
  }, [JSON.stringify(doubt)]);
}
