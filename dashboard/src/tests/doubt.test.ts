import { expect, test } from "vitest";
import type { TraceEvent } from "../api/traces";
import { CERTAIN, combined, doubtIn, isDoubtful, type Doubt } from "../model/doubt";
import { countSites, health } from "../model/health";
import { unpadded } from "../model/padding";
import { complaints } from "../model/refusal";
import { unconfirmed } from "../model/trace";

test("the doubts of several answers add up", () => {
  const partial = doubtIn(new Headers({ "x-spanmq-unreachable": "n3,n2" }));
  const stale = doubtIn(new Headers({ "x-spanmq-stale": "7", "x-spanmq-unreachable": "n2" }));
  expect(combined([partial, stale, CERTAIN])).toEqual({ missing: ["n2", "n3"], stale: true, outdated: false });
  expect([partial, stale, doubtIn(new Headers())].map(isDoubtful)).toEqual([true, true, false]);
});

test("doubtful facts can show a fault, but never that all nodes are up", () => {
  const key = (second: string, doubt: Partial<Doubt>, more = {}) =>
    health({ nodes: [{ node_status: "running" }, { node_status: second }], quorum: true, links: [], sites: countSites([]), alarms: [], doubt: { ...CERTAIN, ...doubt }, ...more }).key;
  for (const doubt of [{ outdated: true }, { stale: true }, { missing: ["n2"] }]) expect(key("running", doubt)).toBe("health.unknown");
  expect(key("running", {})).toBe("health.good.nolinks");
  expect(key("stopped", { missing: ["n2"] })).toBe("health.nodes.nolinks");
  expect(key("stopped", { outdated: true })).toBe("health.unknown");
  expect(key("stopped", { stale: true }, { quorum: false })).toBe("health.noquorum");
  expect(key("stopped", { stale: true }, { quorum: false, mayBeCutOff: true })).toBe("health.cut_off");
});

test("a message is unconfirmed until each subscriber and link has ended it", () => {
  const step = (event: string, more: Partial<TraceEvent>): TraceEvent => ({ time: "", cluster: "eu", node: "n1", text: "", event, ...more });
  const [a, b] = [{ clientid: "a" }, { clientid: "b" }];
  const sent = (qos: number) => [step("received", { clientid: "p", qos }), step("delivered", a)];
  expect(unconfirmed([...sent(1), step("delivered", b), step("acknowledged", b)])).toEqual(["a"]);
  expect(unconfirmed([...sent(0), step("queued", b)])).toEqual(["b"]);
  expect(unconfirmed([step("received", { qos: 1 }), step("queued", a), step("delivered", { ...a, cause: "qos0" })])).toEqual([]);
  expect(unconfirmed([step("buffered", { link: "us" }), step("buffered", { link: "cn" }), step("sent", { link: "us" })])).toEqual(["cn"]);
});

test("only the padding around a name is removed", () => {
  expect([" dev 1\u00a0\n", "\ufeff设备\u200b", " ", ""].map(unpadded)).toEqual(["dev 1", "设备", "", ""]);
});

test("a failure is blamed on the quorum only if the server says so", () => {
  const key = (code: string, message: string) => complaints(code, message)[0]?.key;
  expect(key("OUTCOME_UNKNOWN", "The leader was lost")).toBe("doubt.outcome");
  expect(key("SERVICE_UNAVAILABLE", "n2 does not answer")).toBe("refusal.other");
});
