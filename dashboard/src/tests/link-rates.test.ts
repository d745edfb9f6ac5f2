import { expect, test } from "vitest";
import type { LinkMetrics, MetricsReport } from "../api/types";
import { chosen } from "../model/statistics";
import { LinkRates } from "../model/link-rates";

const metrics = (matched: number, received = 0): LinkMetrics => ({
  router: { routes: 0 },
  forwarding: {
    matched, success: 0, failed: 0, dropped: 0, retried: 0, queuing: 0, inflight: 0, rate: 0, rate_last5m: 0, rate_max: 0,
    latency_us: { p50: 9, p95: 9, p99: 9, count: 1 },
    latency_recent_us: { p50: 1, p95: 2, p99: 3, count: 4 },
  },
  inbound: { received, delivered: 0, filtered: 0, rejected: 0, duplicates: 0, bytes: 0 },
  buffer: { messages: 5, bytes: 0, disk_bytes: 0, lag_ms: 70 },
});
const SILENT = { code: "node_unreachable", message: "" };
const report = (sum: LinkMetrics, nodes: [string, LinkMetrics, typeof SILENT?][]): MetricsReport => ({
  metrics: sum,
  node_metrics: nodes.map(([node, one, reason]) => ({ node, metrics: one, ...(reason ? { reason } : {}) })),
});

test("buffered messages do not count as sent, and node changes reset rates", () => {
  const rates = new LinkRates();
  const both = (at: number, a: number, b: number) => rates.next(at, report(metrics(a + b, a + b), [["a", metrics(a)], ["b", metrics(b)]]));
  both(0, 10, 1000);
  expect(both(1000, 20, 1010)).toEqual({ matched: 20, sent: 0, received: 20 });
  expect(rates.next(2000, report(metrics(30), [["a", metrics(30)], ["b", metrics(0), SILENT]]))).toEqual({});
  expect(both(3000, 40, 1030)).toEqual({});
  expect(both(4000, 50, 1040).matched).toBe(20);
});

test("an unreachable node has no metrics", () => {
  const one = report(metrics(30), [["a", metrics(30)], ["b", metrics(0), SILENT]]);
  expect(chosen(one, "")?.forwarding.matched).toBe(30);
  expect(chosen(one, "a")?.forwarding.matched).toBe(30);
  expect(chosen(one, "b")).toBeUndefined();
});
