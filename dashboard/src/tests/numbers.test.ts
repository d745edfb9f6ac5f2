import { expect, test } from "vitest";
import type { Forwarding } from "../api/types";
import { everywhere, inAll, CounterRate, slices } from "../model/statistics";
import { reasonOf, stages } from "../model/test-report";
import { linkHref, parse } from "../router";

const forwarding = (part: Partial<Forwarding>): Forwarding => ({
  matched: 0, success: 0, failed: 0, dropped: 0, retried: 0, queuing: 0, inflight: 0, rate: 0, rate_last5m: 0, rate_max: 0, ...part,
});

test("ring slices add up to one, and small slices stay visible", () => {
  const parts = slices(forwarding({ success: 1_000_000, failed: 1, queuing: 2, inflight: 3 }));
  expect(parts.map((part) => part.value)).toEqual([1_000_000, 5, 1, 0]);
  expect(parts.reduce((sum, part) => sum + part.share, 0)).toBeCloseTo(1);
  expect(parts[2]?.share).toBeGreaterThan(0.01);
  expect(parts[3]?.share).toBe(0);
  expect(slices(forwarding({})).every((part) => part.share === 0)).toBe(true);
});

test("a decreasing counter counts as a reset and gives no rate", () => {
  const rate = new CounterRate();
  expect(rate.next(0, 100)).toBeUndefined();
  expect(rate.next(2000, 300)).toBe(100);
  expect(rate.next(4000, 0)).toBeUndefined();
  expect(rate.next(5000, 7)).toBe(7);
});

test("connection test stages are marked done, failed or skipped", () => {
  const failed = {
    ok: false,
    reached: "connack",
    steps: [
      { step: "dns", ok: true, took_ms: 0 },
      { step: "tcp", ok: true, took_ms: 3 },
      { step: "connack", ok: false, took_ms: 9 },
    ],
  };
  expect(stages(failed).map((stage) => [stage.step, stage.state])).toEqual([
    ["dns", "done"],
    ["tcp", "done"],
    ["connack", "failed"],
    ["suback", "skipped"],
    ["handshake", "skipped"],
  ]);
  expect(stages({ ok: true, steps: [{ step: "tcp", ok: true }] })).toHaveLength(1);
  expect(stages(undefined).every((stage) => stage.state === "waiting")).toBe(true);
});

test("a failed connection test's advice is split from its message", () => {
  const message = 'The name is another one. (only valid for DnsName("x").) Set SNI.';
  const report = { ok: false, steps: [], reason: "tls_name_mismatch", message, advice: "Set SNI." };
  expect(reasonOf(report)).toEqual({ code: report.reason, message: message.slice(0, -9), advice: "Set SNI." });
  expect(reasonOf({ ...report, advice: "" })).toEqual({ code: report.reason, message });
  expect(reasonOf({ ok: true, steps: [] })).toBeUndefined();
});

test("link URLs round-trip, even for a link named create", () => {
  for (const name of ["eu-west", "create", "link", "a b", "ü"]) {
    for (const tab of ["overview", "settings"] as const) {
      const url = new URL(linkHref(name, tab), "http://x");
      expect(parse(url.pathname, url.search), name).toEqual({ page: "link", name, tab });
    }
  }
  expect(parse("/cluster-linking/create", "")).toEqual({ page: "link-create" });
  expect(parse("/", "")).toEqual({ page: "overview" });
  expect(parse("/topic-tester", "?topic=a%2Fb")).toEqual({ page: "topic-tester", topic: "a/b" });
  expect(parse("/cluster-linking/%E0%A4%A", "").page).toBe("unknown");
  expect(parse("/nowhere", "").page).toBe("unknown");
});

test("per-node metrics are summed, and replicated ones use the maximum", () => {
  const rows = [
    { node: "a", reachable: true, clients: 3, routes: 7 },
    { node: "b", reachable: true, clients: 4, routes: 8 },
    { node: "c", reachable: false },
  ];
  expect([inAll(rows, "clients"), everywhere(rows, "routes"), inAll(rows, "other")]).toEqual([7, 8, undefined]);
});
