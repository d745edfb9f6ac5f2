import { expect, test } from "vitest";
import type { LinkEvent } from "../api/types";
import { lanes, lastErrors, windowOf } from "../model/timeline";

const at = (second: number) => new Date(second * 1000).toISOString();
const event = (second: number, state: string, more: Partial<LinkEvent> = {}): LinkEvent => ({
  node: "n1", at: at(second), part: "forwarding", who: "1", state, ...more,
});

test("a timeline row has state spans up to now and counts reconnects", () => {
  const [lane] = lanes([event(30, "connected"), event(10, "connecting"), event(20, "disconnected"), event(11, "connected")], 40_000);
  expect(lane?.spans.map((span) => [span.from, span.to, span.tone])).toEqual([
    [10_000, 11_000, "busy"],
    [11_000, 20_000, "good"],
    [20_000, 30_000, "bad"],
    [30_000, 40_000, "good"],
  ]);
  expect(lane?.reconnects).toBe(1);
});

test("a repeated route sync does not count as a reconnect", () => {
  const states = ["handshaking", "online", "bootstrapping", "online", "disconnected", "bootstrapping", "online"];
  const [lane] = lanes(states.map((state, index) => event(index, state)), 9_000);
  expect(lane?.reconnects).toBe(1);
});

test("a row with several connections shows the most severe state", () => {
  const [lane] = lanes([event(1, "connected"), event(2, "connected", { who: "2" }), event(3, "disconnected", { who: "2" }), event(5, "connected", { who: "2" })], 9_000);
  expect(lane?.spans.map((span) => span.tone)).toEqual(["good", "bad", "good"]);
});

test("each link part on each node gets a row, route replication first", () => {
  const found = lanes([event(1, "connected"), event(1, "connected", { node: "n2" }), event(1, "online", { part: "replication", who: "n1" })], 2_000);
  expect(found.map((lane) => `${lane.part} ${lane.node}`)).toEqual(["replication n1", "forwarding n1", "forwarding n2"]);
});

test("the time range starts at the first event and covers at least two minutes", () => {
  expect(windowOf(lanes([event(1000, "connected")], 1_010_000), 1_010_000)).toEqual({ from: 890_000, to: 1_010_000 });
  expect(windowOf(lanes([event(0, "connected")], 9_000_000), 9_000_000).from).toBe(0);
  expect(windowOf([], 700_000)).toEqual({ from: 580_000, to: 700_000 });
});

test("recent errors list the newest per reason and ignore healthy states", () => {
  const found = lastErrors(
    [
      event(1, "disconnected", { reason: "connect_failed", message: "old" }),
      event(2, "disconnected", { reason: "connect_failed", message: "new", node: "n2" }),
      event(3, "rejected", { reason: "unknown_cluster", message: "no link", advice: 'Create {"name":"a"}' }),
      event(4, "connected", { reason: "unknown_cluster", message: "no link" }),
      event(5, "connecting", { reason: "starting" }),
    ],
    5,
  );
  expect(found.map((one) => [one.reason.code, one.reason.message, one.count, one.nodes])).toEqual([
    ["unknown_cluster", "no link", 1, ["n1"]],
    ["connect_failed", "new", 2, ["n2", "n1"]],
  ]);
  expect(found[0]?.reason.advice).toContain("Create");
  expect(lastErrors([event(1, "disconnected", { reason: "x" }), event(2, "disconnected", { reason: "y" })], 1)).toHaveLength(1);
});
