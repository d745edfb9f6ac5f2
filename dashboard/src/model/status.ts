/**
 * What a link's state is called and which colour it has. The same tables as the server's roll-up
 * the dashboard reads the words of EMQX, which tell pool and replication apart, and
 * shows the words of the guide. The command line has these rules in api/model/src/link_summary.rs.
 */
import type { Link, NodeStatus, Reason } from "../api/types";

export type GuideWord = "running" | "stalled" | "connecting" | "disconnected" | "stopped" | "inconsistent" | "waiting" | "paused" | "unreachable";
export type Tone = "good" | "busy" | "bad" | "warn" | "off";

const TONES: Record<string, Tone> = {
  running: "good",
  connected: "good",
  online: "good",
  connecting: "busy",
  handshaking: "busy",
  bootstrapping: "busy",
  starting: "busy",
  disconnected: "bad",
  rejected: "bad",
  stalled: "bad",
  inconsistent: "warn",
  stale: "warn",
  waiting: "warn",
  unreachable: "warn",
  paused: "warn",
  stopped: "off",
  disabled: "off",
};

/** Unknown words of a newer server are shown as they are, in the colour of "look at it". */
export const toneOf = (state: string | undefined): Tone => (state ? (TONES[state] ?? "warn") : "off");

const REASON_TONES: Record<string, Tone> = {
  starting: "busy",
  sync_overflow: "busy",
  disabled: "off",
  paused: "warn",
  node_unreachable: "warn",
  backlog_not_shrinking: "warn",
  // The next step of a setup rather than a fault.
  unknown_cluster: "warn",
};

/** One colour per reason, wherever it shows: tag, arrow, banner or alarm. */
export const reasonTone = (code: string): Tone => REASON_TONES[code] ?? "bad";

/** A link that tries again and again is not "connecting" to the reader: its reason says what it is. */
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
  // Only the nodes that have a backlog can be stalled.
  return words.every((one) => one === "running" || one === "stalled") ? "stalled" : "inconsistent";
}

/** The nodes that answer; a silent one is told by itself, and not again with each link. */
const heard = (link: Link): NodeStatus[] => (link.node_status ?? []).filter((node) => node.reason?.code !== "node_unreachable");

/** Why a link is not running, in the words of the nodes that answer. */
export function linkReason(link: Link): Reason | undefined {
  if (linkWord(link) === "running") return undefined;
  return link.reason?.code === "node_unreachable" ? heard(link).find((node) => node.reason)?.reason : link.reason;
}

/** What the nodes that answer say, if they say the same. */
function agreed(link: Link, read: (node: NodeStatus) => string | undefined, whole: string | undefined): string {
  const words = new Set(heard(link).map((node) => byReason(read(node) ?? whole ?? "disconnected", node.reason)));
  const [only] = words;
  return words.size === 1 && only !== undefined ? only : (whole ?? "disconnected");
}

export interface Answered extends Record<string, number> {
  answered: number;
  all: number;
}

/** How many nodes told something; nothing when all did. */
export function partial(all: number, silent: number): Answered | undefined {
  return silent > 0 ? { answered: all - silent, all } : undefined;
}

/** The same for the nodes of a link. */
export function partialOf(link: Link): Answered | undefined {
  const rows = link.node_status ?? [];
  return partial(rows.length, rows.filter((row) => row.reason?.code === "node_unreachable").length);
}

/** Both directions: we send over the pool; we receive what replication asked the remote for. */
export interface Directions {
  out: { state: string; tone: Tone };
  in: { state: string; tone: Tone };
}

export function directions(link: Link): Directions {
  if (!link.enable) {
    return { out: { state: "stopped", tone: "off" }, in: { state: "stopped", tone: "off" } };
  }
  // Connections may be up while the remote has no link for them: nothing can be sent yet.
  const whole = linkWord(link);
  const out = link.paused ? "paused" : whole === "waiting" || whole === "stalled" ? whole : agreed(link, (node) => node.status, link.status);
  const inbound = agreed(link, (node) => node.replication_status, link.replication_status ?? link.status);
  // An empty list of topics is a choice, not a fault: such a link only sends.
  const receives = link.topics.length > 0;
  return {
    out: link.send?.length === 0 ? { state: "receive_only", tone: "off" } : { state: out, tone: toneOf(out) },
    in: receives ? { state: inbound, tone: toneOf(inbound) } : { state: "send_only", tone: "off" },
  };
}

/**
 * How many more nodes may fail: never more than a majority of all members leaves now, whatever the
 * server says it was built for.
 */
export function tolerates(nodes: { node_status: string }[], said: number | undefined): number | undefined {
  if (said === undefined) return undefined;
  const up = nodes.filter((node) => node.node_status === "running").length;
  return Math.max(Math.min(said, up - Math.floor(nodes.length / 2) - 1), 0);
}

export interface Health {
  tone: Tone;
  key:
    | "health.good"
    | "health.good.nolinks"
    | "health.noquorum"
    | "health.nodes"
    | "health.links"
    | "health.both";
  params: Record<string, number>;
}

/** One sentence for the whole cluster; the worst fact decides. */
export function health(
  nodes: { node_status: string }[],
  quorum: boolean | undefined,
  links: Link[],
): Health {
  const down = nodes.filter((node) => node.node_status !== "running").length;
  const words = links.filter((link) => link.enable).map(linkWord);
  const ill = words.filter((one) => one !== "running").length;
  const params = {
    nodes: nodes.length,
    up: nodes.length - down,
    down,
    links: words.length,
    running: words.length - ill,
    ill,
  };
  if (quorum === false) return { tone: "bad", key: "health.noquorum", params };
  if (down > 0 && ill > 0) return { tone: "bad", key: "health.both", params };
  if (down > 0) return { tone: "warn", key: "health.nodes", params };
  if (ill > 0) {
    const hard = words.some((one) => one === "disconnected" || one === "inconsistent" || one === "stalled");
    return { tone: hard ? "bad" : words.includes("connecting") ? "busy" : "warn", key: "health.links", params };
  }
  return { tone: "good", key: words.length === 0 ? "health.good.nolinks" : "health.good", params };
}
