import { expect, test } from "vitest";
import { causes } from "../model/alarms";
import type { Link } from "../api/types";
import { countSites, health as healthOf } from "../model/health";
import { directions, linkWord, nodeWord, tolerates, toneOf } from "../model/status";

const link = (part: Partial<Link>): Link => ({
  name: "eu",
  enable: true,
  server: "h:1883",
  topics: ["a/#"],
  status: "connected",
  replication_status: "online",
  ...part,
});
const node = (status: string, replication_status?: string) => ({
  node: "n1",
  status,
  ...(replication_status ? { replication_status } : {}),
});

test("a link is running only if both its pool and replication are up", () => {
  const table: [string, string, string][] = [
    ["connected", "online", "running"],
    ["connected", "bootstrapping", "connecting"],
    ["connected", "handshaking", "connecting"],
    ["connected", "rejected", "disconnected"],
    ["connecting", "online", "connecting"],
    ["disconnected", "online", "disconnected"],
    ["inconsistent", "inconsistent", "inconsistent"],
  ];
  for (const [pool, replication, word] of table) {
    expect(nodeWord(node(pool, replication), true), `${pool} ${replication}`).toBe(word);
  }
  expect(nodeWord(node("disconnected", "disabled"), false)).toBe("stopped");
  expect(nodeWord(node("inconsistent"), false)).toBe("inconsistent");
});

test("different states on different nodes make the link inconsistent", () => {
  expect(linkWord(link({ node_status: [node("connected", "online"), node("connected", "online")] }))).toBe("running");
  expect(linkWord(link({ node_status: [node("connected", "online"), node("disconnected", "online")] }))).toBe("inconsistent");
  expect(linkWord(link({ enable: false, node_status: [node("disconnected", "disabled")] }))).toBe("stopped");
  expect(linkWord(link({}))).toBe("running");
});

test("one stalled node marks the link's outgoing direction as stalled", () => {
  const stalled = { ...node("connected", "online"), reason: { code: "backlog_stalled", message: "" } };
  const stuck = link({ node_status: [node("connected", "online"), stalled] });
  expect(linkWord(stuck)).toBe("stalled");
  expect(directions(stuck)).toEqual({ out: { state: "stalled", tone: "bad" }, in: { state: "online", tone: "good" } });
  expect(health([], true, [stuck]).tone).toBe("bad");
  expect(nodeWord(node("stalled", "online"), true)).toBe("stalled");
  expect(linkWord(link({ node_status: [stalled, node("disconnected", "online")] }))).toBe("inconsistent");
});

test("a link's backlog alarms are grouped despite different details", () => {
  const alarm = (node: string, count: number) => ({ name: "cluster_link_backlog:eu", node, message: `The backlog of the link does not shrink. (${count} messages)` });
  expect(causes([alarm("n1", 5), alarm("n2", 7)])).toMatchObject([{ links: ["eu"], nodes: ["n1", "n2"] }]);
});

test("each direction has its own state, and no topics means send-only", () => {
  expect(directions(link({ replication_status: "rejected" }))).toEqual({
    out: { state: "connected", tone: "good" },
    in: { state: "rejected", tone: "bad" },
  });
  // An unreachable node does not affect the directions reported by the other nodes.
  const silent = { node: "n2", status: "inconsistent", reason: { code: "node_unreachable", message: "" } };
  const partly = link({ status: "inconsistent", replication_status: "inconsistent", node_status: [node("connected", "online"), silent] });
  expect([directions(partly).out.state, directions(partly).in.state]).toEqual(["connected", "online"]);
  const differ = [node("connected", "online"), node("disconnected", "online")];
  expect(directions(link({ status: "inconsistent", node_status: differ })).out.state).toBe("inconsistent");
  expect(directions(link({ topics: [] })).in).toEqual({ state: "send_only", tone: "off" });
  expect(directions(link({ paused: true })).out.state).toBe("paused");
  expect(directions(link({ enable: false })).out.tone).toBe("off");
});

test("an unknown state from a newer server gets the warning colour", () => {
  expect(toneOf("quarantined")).toBe("warn");
  expect(toneOf(undefined)).toBe("off");
});

test("nodes that are down reduce the number of tolerated failures", () => {
  const up = { node_status: "running" };
  const down = { node_status: "stopped" };
  expect(tolerates([up, up, up], 1)).toBe(1);
  expect(tolerates([up, up, down], 1)).toBe(0);
  expect(tolerates([up, down, down], 1)).toBe(0);
  expect(tolerates([up, up, up, up, down], 2)).toBe(1);
  expect(tolerates([up], undefined)).toBeUndefined();
});

const health = (nodes: { node_status: string }[], quorum: boolean, links: Link[]) => healthOf({ nodes, quorum, links, sites: countSites([]), alarms: [] });

test("alarms and absent sites colour the health summary", () => {
  const facts = { nodes: [{ node_status: "running" }], quorum: true, links: [], sites: countSites([]), alarms: [] };
  const withSites = (...all: ("connected" | "disconnected" | "invited")[]) => healthOf({ ...facts, sites: countSites(all.map((status) => ({ status }))) });
  expect(healthOf({ ...facts, alarms: ["warn", "bad"] }).tone).toBe("bad");
  expect(withSites("connected", "invited")).toMatchObject({ tone: "good", key: "health.good.nodes" });
  expect(withSites("connected", "disconnected").tone).toBe("warn");
  expect(withSites("disconnected", "disconnected").tone).toBe("bad");
  const alarmed = countSites([{ status: "connected", health: { version: "", alarms: ["disk_full"], dropped: 0 } }]);
  expect(healthOf({ ...facts, sites: alarmed }).tone).toBe("warn");
  expect(withSites("invited")).toMatchObject({ tone: "good", key: "health.good.nolinks" });
});

test("the most severe problem determines the health summary", () => {
  const up = { node_status: "running" };
  const down = { node_status: "stopped" };
  const bad = link({ status: "disconnected" });
  expect(health([up], true, []).key).toBe("health.good.nolinks");
  expect(health([up, up], true, [link({})])).toMatchObject({ key: "health.good", tone: "good" });
  expect(health([up, down], true, [link({})])).toMatchObject({ key: "health.nodes", tone: "warn" });
  expect(health([up], true, [bad, link({})])).toMatchObject({ key: "health.links", tone: "bad", params: { ill: 1, links: 2 } });
  expect(health([up], true, [link({ status: "connecting" })])).toMatchObject({ key: "health.links", tone: "busy" });
  expect(health([up, down], true, [bad])).toMatchObject({ key: "health.both", tone: "bad" });
  expect(health([up, down, down], false, [])).toMatchObject({ key: "health.noquorum", tone: "bad" });
  // An unreachable node counts once as a node failure, and not as a fault of each link.
  const silent = { node: "n2", status: "inconsistent", reason: { code: "node_unreachable", message: "" } };
  const partly = link({ node_status: [node("connected", "online"), silent] });
  expect(linkWord(partly)).toBe("running");
  expect(health([up, up, down], true, [partly])).toMatchObject({ key: "health.nodes", params: { down: 1, ill: 0 } });
  // A disabled link is not a fault.
  expect(health([up], true, [link({ enable: false, status: "disconnected" })]).tone).toBe("good");
});

test("alarms with one cause are grouped across nodes and link parts", () => {
  const alarm = (name: string, node: string, activate_at: string, message = "m") => ({ name, node, activate_at, message });
  const all = causes([
    alarm("cluster_link:eu", "n2", "2"),
    alarm("cluster_link_replication:eu", "n1", "3"),
    alarm("cluster_link:eu", "n1", "1"),
    alarm("cluster_link:eu", "n1", "4", "other"),
    alarm("memory_high", "n1", "5"),
  ]);
  expect(all.map((one) => [one.links[0], one.alarm.activate_at, one.nodes.join()])).toEqual([
    [undefined, "5", "n1"],
    ["eu", "4", "n1"],
    ["eu", "1", "n1,n2"],
  ]);
});

test("the reason code determines the colour of a retrying link", () => {
  const trying = (code: string) => link({ node_status: [{ ...node("connecting", "connecting"), reason: { code, message: "" } }] });
  for (const [code, tone] of [["login_refused", "bad"], ["unknown_cluster", "warn"], ["starting", "busy"]] as const) {
    const one = trying(code);
    expect([toneOf(linkWord(one)), directions(one).out.tone, directions(one).in.tone], code).toEqual([tone, tone, tone]);
  }
});

test("alarms of fifty links with one cause form one group", () => {
  const all = causes(Array.from({ length: 50 }, (_, n) => ({ name: `cluster_link:l${n}`, message: `It is down. (host ${n})` })));
  expect(all.map((one) => one.links.length)).toEqual([50]);
});

test("overlapping alarms merge into one outage, and later ones do not", () => {
  const time = (ms: number) => new Date(ms).toISOString();
  const past = (from: number, to: number) => ({ name: "a", activate_at: time(from), deactivate_at: time(to), duration: to - from });
  expect(causes([past(0, 10), past(50, 55), past(5, 20)]).map((one) => one.alarm.duration)).toEqual([5, 20]);
});
