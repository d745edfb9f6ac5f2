/** Computes a link's current rates from its counters. The nodes keep the history. */
import type { MetricsReport } from "../api/types";
import { CounterRate } from "./statistics";

/** Messages per second; unknown until there are two readings. */
export interface Rates {
  /** Messages routed to the link, whether or not it can send them. */
  matched?: number | undefined;
  /** Acknowledged by the remote. */
  sent?: number | undefined;
  /** Messages received from the remote, whether or not they are delivered. */
  received?: number | undefined;
}

export class LinkRates {
  private readonly counters = { matched: new CounterRate(), sent: new CounterRate(), received: new CounterRate() };
  private answered = "";

  next(at: number, { metrics, node_metrics }: MetricsReport): Rates {
    const answered = node_metrics.filter((row) => row.reason === undefined).map((row) => row.node).join("\n");
    // Start over if a different set of nodes responded, because the sums are not comparable.
    if (answered !== this.answered) Object.values(this.counters).forEach((counter) => counter.forget());
    this.answered = answered;
    const { matched, sent, received } = this.counters;
    return {
      matched: matched.next(at, metrics.forwarding.matched),
      sent: sent.next(at, metrics.forwarding.success),
      received: metrics.inbound && received.next(at, metrics.inbound.received),
    };
  }
}
