/** The reasons for which an answer of the server cannot be shown as fact. */

export interface Doubt {
  /** The nodes that the answer does not cover. */
  missing: readonly string[];
  /** The node has no quorum, and answered from its last known state. */
  stale: boolean;
  /** The answer is an earlier one, because the request for a new one has failed or is overdue. */
  outdated: boolean;
}

export const CERTAIN: Doubt = { missing: [], stale: false, outdated: false };

export const isDoubtful = ({ missing, stale, outdated }: Doubt): boolean => missing.length > 0 || stale || outdated;

export const combined = (all: readonly Doubt[]): Doubt => ({
  missing: [...new Set(all.flatMap((one) => one.missing))].sort(),
  stale: all.some((one) => one.stale),
  outdated: all.some((one) => one.outdated),
});

export const doubtIn = (headers: Headers): Doubt => ({
  missing: headers.get("x-spanmq-unreachable")?.split(",") ?? [],
  stale: headers.has("x-spanmq-stale"),
  outdated: false,
});
