/** Shared information about this cluster and the node that serves the UI, which nearly every page needs. */
import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { api } from "../api/endpoints";
import type { About, ClusterInfo } from "../api/types";
import { usePoll } from "./poll";

export const cluster = signal<ClusterInfo | undefined>(undefined);
export const about = signal<About | undefined>(undefined);
/** Why this node has no quorum: `quorum_lost` or `node_cut_off`. Undefined while it has one, or does not know yet. */
export const isolation = signal<string | undefined>(undefined);

export function useCluster(): void {
  usePoll(async (signal) => void (about.value = await api.about({ signal })), 60_000, ["about"]);
  const polled = usePoll((signal) => api.cluster({ signal }), 10_000, ["cluster"], ["cluster"]);
  const isAlone = polled.value?.quorum === false;
  usePoll(async (signal) => void (isolation.value = isAlone ? (await api.status({ signal })).isolation : undefined), isAlone ? 3000 : 0, [isAlone]);
  useEffect(() => {
    if (polled.value) cluster.value = polled.value;
  }, [polled.value]);
}
