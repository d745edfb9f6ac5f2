/**
 * Derives the displayed status and colour of a link, by the same rules as the server's roll-up. The input
 * is the EMQX-style status, which has separate states for the forwarding pool and for route replication. The output is
 * the combined status that the user guide describes. The CLI has these rules in api/model/src/link_summary.rs.
 */
import type { Link, NodeStatus, Reason } from "../api/types";

export type GuideWord = "running" | "stalled" | "connecting" | "disconnected" | "stopped" | "inconsistent" | "waiting" | "paused" | "unreachable";
export type Tone = "good" | "busy" | "bad" | "warn" | "off";

const TONES: Record<string, Tone> = {
  running: "good",
  connected: "good",
  online: "good",
  active: "good",
  connecting: "busy",
  handshaking: "busy",
  bootstrapping: "busy",
  starting: "busy",
  disconnected: "bad",
  rejected: "bad",
  stalled: "bad",
  interrupted: "bad",
  inconsistent: "warn",
  stale: "warn",
  waiting: "warn",
  unreachable: "warn",
  paused: "warn",
  stopped: "off",
  disabled: "off",
};

/** The colour of a state. Unknown states from a newer server get the warning colour. */
export const toneOf = (state: string | undefined): Tone => (state ? (TONES[state] ?? "warn") : "off");

const REASON_TONES: Record<string, Tone> = {
  starting: "busy",
  sync_overflow: "busy",
  disabled: "off",
  paused: "warn",
  node_unreachable: "warn",
  backlog_not_shrinking: "warn",
  logins_stale: "warn",
  // The remote has no matching link yet, which is a normal step during setup and not a fault.
  unknown_cluster: "warn",
};

/** The colour of a reason code, the same in tags, arrows, banners and alarms. */
export const reasonTone = (code: string): Tone => REASON_TONES[code] ?? "bad";

/** Refines a state by its reason: a link that keeps retrying shows as "waiting" or "disconnected", not "connecting". */
export function byReason<T extends string>(state: T, reason: Reason | undefined): T | "waiting" | "disconnected" {
  if (!reason || !["connecting", "handshaking", "disconnected", "rejected"].includes(state)) return state;
  if (reason.code === "unknown_cluster") return "waiting";
  return reasonTone(reason.code) === "bad" ? "disconnected" : state;
}

export function nodeWord(node: NodeStatus, enabled: boolean, paused = false): GuideWord {
  if (node.reason?.code === "node_unreachable") return "unreachable";
  const state = byReason(rolledUp(node, enabled), node.reason);
  if (state !== "running") return state;
  return paused ? "paused" : node.reason?.code === "backlog_stalled" ? "stalled" : state;
}

function rolledUp(node: NodeStatus, enabled: boolean): GuideWord {
  const pool = node.status;
  if (pool === "inconsistent") return "inconsistent";
  if (!enabled || pool === "stopped") return "stopped";
  if (pool === "running" || pool === "stalled") return pool;
  if (pool !== "connected") return pool === "connecting" ? "connecting" : "disconnected";
  switch (node.replication_status) {
    case undefined:
    case "online":
      return "running";
    case "connecting":
    case "handshaking":
    case "bootstrapping":
      return "connecting";
    case "inconsistent":
      return "inconsistent";
    default:
      return "disconnected";
  }
}

export function linkWord(link: Link): GuideWord {
  const nodes = heard(link);
  if (nodes.length === 0) {
    if (!link.enable) return "stopped";
    return nodeWord({ node: "", status: link.status ?? "disconnected", ...(link.replication_status ? { replication_status: link.replication_status } : {}) }, true);
  }
  const words = nodes.map((node) => nodeWord(node, link.enable, link.paused));
  const first = words[0] ?? "disconnected";
  if (words.every((one) => one === first)) return first;
  // A mix of running and stalled is not inconsistent, because only nodes with a backlog can stall.
  return words.every((one) => one === "running" || one === "stalled") ? "stalled" : "inconsistent";
}

/** The link's status on the reachable nodes. An unreachable node is reported once elsewhere, not for each link. */
const heard = (link: Link): NodeStatus[] => (link.node_status ?? []).filter((node) => node.reason?.code !== "node_unreachable");

/** Why a link is not running, according to the reachable nodes. */
export function linkReason(link: Link): Reason | undefined {
  if (linkWord(link) === "running") return undefined;
  return link.reason?.code === "node_unreachable" ? heard(link).find((node) => node.reason)?.reason : link.reason;
}

/** The state on which all reachable nodes agree, or else the cluster-wide state `whole`. */
function agreed(link: Link, read: (node: NodeStatus) => string | undefined, whole: string | undefined): string {
  const words = new Set(heard(link).map((node) => byReason(read(node) ?? whole ?? "disconnected", node.reason)));
  const [only] = words;
  return words.size === 1 && only !== undefined ? only : (whole ?? "disconnected");
}

export interface Answered extends Record<string, number> {
  answered: number;
  all: number;
}

/** How many of the nodes responded. Undefined if all did. */
export function partial(all: number, silent: number): Answered | undefined {
  return silent > 0 ? { answered: all - silent, all } : undefined;
}

/** How many nodes reported a status for this link. Undefined if all did. */
export function partialOf(link: Link): Answered | undefined {
  const rows = link.node_status ?? [];
  return partial(rows.length, rows.filter((row) => row.reason?.code === "node_unreachable").length);
}

/** The status per direction: outgoing depends on the forwarding pool, and incoming on route replication. */
export interface Directions {
  out: { state: string; tone: Tone };
  in: { state: string; tone: Tone };
}

export function directions(link: Link): Directions {
  if (!link.enable) {
    return { out: { state: "stopped", tone: "off" }, in: { state: "stopped", tone: "off" } };
  }
  // The pool can be connected while the remote has no matching link, in which case nothing can be sent yet.
  const whole = linkWord(link);
  const out = link.paused ? "paused" : whole === "waiting" || whole === "stalled" ? whole : agreed(link, (node) => node.status, link.status);
  const inbound = agreed(link, (node) => node.replication_status, link.replication_status ?? link.status);
  // A link without topics is send-only by design, which is not a fault.
  const receives = link.topics.length > 0;
  return {
    out: link.send?.length === 0 ? { state: "receive_only", tone: "off" } : { state: out, tone: toneOf(out) },
    in: receives ? { state: inbound, tone: toneOf(inbound) } : { state: "send_only", tone: "off" },
  };
}

/** How many more nodes may fail: the server's figure `said`, capped by how many running nodes exceed a majority. */
export function tolerates(nodes: { node_status: string }[], said: number | undefined): number | undefined {
  if (said === undefined) return undefined;
  const up = nodes.filter((node) => node.node_status === "running").length;
  return Math.max(Math.min(said, up - Math.floor(nodes.length / 2) - 1), 0);
}
