/** Calculations for a link's detail page (U-6) and the overview: ring chart, sums over nodes, and rates. */
import type { Forwarding, LinkMetrics, MetricsReport, NodeNumbers } from "../api/types";

export type SliceName = "success" | "processing" | "failed" | "dropped";

export interface Slice {
  name: SliceName;
  value: number;
  /** Start of the slice as a fraction of the ring, from 0 to 1; `share` is its length. */
  from: number;
  share: number;
}

/** Splits the matched messages into ring slices. A non-empty slice gets about 1.5 % or more, to stay visible. */
export function slices(f: Forwarding): Slice[] {
  const values: [SliceName, number][] = [
    ["success", f.success],
    ["processing", f.queuing + f.inflight],
    ["failed", f.failed],
    ["dropped", f.dropped],
  ];
  const sum = values.reduce((total, [, value]) => total + value, 0);
  const least = 0.015;
  const wanted = values.map(([, value]) => (value === 0 || sum === 0 ? 0 : Math.max(value / sum, least)));
  const whole = wanted.reduce((total, value) => total + value, 0) || 1;
  let from = 0;
  return values.map(([name, value], index) => {
    const share = (wanted[index] ?? 0) / whole;
    const slice = { name, value, from, share };
    from += share;
    return slice;
  });
}

/** The metrics of `node`, or of the cluster if `node` is empty. Undefined if the node did not respond. */
export function chosen(report: MetricsReport | undefined, node: string): LinkMetrics | undefined {
  if (!report) return undefined;
  return node === "" ? report.metrics : report.node_metrics.find((row) => row.node === node && !row.reason)?.metrics;
}

const reportedValues = (rows: NodeNumbers[], name: string): number[] =>
  rows.filter((row) => row.reachable).flatMap((row) => (typeof row[name] === "number" ? [row[name]] : []));

/** Sums a metric over the nodes that responded. Undefined if none of them reports it. */
export function inAll(rows: NodeNumbers[], name: string): number | undefined {
  const numbers = reportedValues(rows, name);
  return numbers.length === 0 ? undefined : numbers.reduce((sum, one) => sum + one, 0);
}

/** The value of a replicated metric. All nodes report the same value, but some may lag, so this takes the maximum. */
export function everywhere(rows: NodeNumbers[], name: string): number | undefined {
  const numbers = reportedValues(rows, name);
  return numbers.length === 0 ? undefined : Math.max(...numbers);
}

const LINK_SHARE = { clients: "link_connections", sessions: "link_sessions", subscriptions: "link_subscriptions" } as const;

/** Sums a metric over all nodes, excluding the connections of cluster links. */
export function ofClients(rows: NodeNumbers[], name: keyof typeof LINK_SHARE): number | undefined {
  const all = inAll(rows, name);
  return all === undefined ? undefined : Math.max(all - (inAll(rows, LINK_SHARE[name]) ?? 0), 0);
}

/** Counts the topic filters of ordinary clients. Each link subscription adds one route, for its response topic. */
export function filtersOfClients(rows: NodeNumbers[]): number | undefined {
  const all = everywhere(rows, "routes");
  return all === undefined ? undefined : Math.max(all - (inAll(rows, "link_subscriptions") ?? 0), 0);
}

/**
 * Per-second rate of a counter between two readings. A decrease means that the counter was reset, and gives no rate.
 */
export class CounterRate {
  private last: { at: number; count: number } | undefined;

  /** Discards the last reading, so that the next one gives no rate. */
  forget(): void {
    this.last = undefined;
  }

  next(at: number, count: number): number | undefined {
    const before = this.last;
    this.last = { at, count };
    if (!before || at <= before.at || count < before.count) return undefined;
    return ((count - before.count) * 1000) / (at - before.at);
  }
}
