/** The health of a whole cluster, as the overview's headline says it. */
import type { Site } from "../api/sites";
import type { Link } from "../api/types";
import type { Cause } from "./alarms";
import { CERTAIN, isDoubtful, type Doubt } from "./doubt";
import { linkWord, type Tone } from "./status";

export interface Health {
  tone: Tone;
  /** The sentence about nodes and links. */
  key: "health.unknown" | "health.cut_off" | "health.good" | "health.good.nolinks" | "health.good.nodes" | "health.noquorum" | "health.nodes" | "health.nodes.nolinks" | "health.links" | "health.both";
  params: Record<string, number>;
}

export interface SiteCounts extends Record<string, number> {
  /** The sites that have accepted their invitations. */
  all: number;
  connected: number;
  away: number;
  /** The connected sites that have alarms. */
  alarmed: number;
}

export interface Facts {
  nodes: readonly { node_status: string }[];
  quorum: boolean | undefined;
  /** Whether a majority may be running without the node that serves the page. */
  mayBeCutOff?: boolean;
  /** The doubts about the other facts. */
  doubt?: Doubt;
  links: readonly Link[];
  sites: SiteCounts;
  /** The tone of each active cause of alarms. */
  alarms: readonly Tone[];
}

const BY_SEVERITY: readonly Tone[] = ["bad", "warn", "busy"];
export const worst = (tones: readonly Tone[]): Tone => BY_SEVERITY.find((tone) => tones.includes(tone)) ?? "good";

export function countSites(sites: readonly Pick<Site, "status" | "health">[]): SiteCounts {
  const [connected = 0, away = 0] = ["connected", "disconnected"].map((status) => sites.filter((site) => site.status === status).length);
  return { all: connected + away, connected, away, alarmed: sites.filter(isAlarmed).length };
}

export const isAlarmed = (site: Pick<Site, "status" | "health">): boolean => site.status === "connected" && Boolean(site.health?.alarms.length);

/** One absent site is ordinary on a cellular line. If all are absent, the hub is the likely cause. */
export const sitesTone = ({ connected, away, alarmed }: SiteCounts): Tone => (away + alarmed === 0 ? "good" : connected === 0 ? "bad" : "warn");

/** Whether the headline counts this cause. Absent sites have a sentence of their own. */
export const isCounted = ({ alarm }: Cause): boolean => !alarm.name.startsWith("cluster_link_site_absent");

export function health(facts: Facts): Health {
  const own = ofNodesAndLinks(facts);
  const { doubt = CERTAIN } = facts;
  // Partial or stale facts can prove a fault, but not that there is none.
  if (doubt.outdated || (isDoubtful(doubt) && own.params["down"] === 0 && facts.quorum !== false)) return { tone: "off", key: "health.unknown", params: {} };
  return { ...own, tone: worst([own.tone, sitesTone(facts.sites), ...facts.alarms]) };
}

function ofNodesAndLinks({ nodes, quorum, mayBeCutOff, links, sites }: Facts): Health {
  const down = nodes.filter((node) => node.node_status !== "running").length;
  const words = links.filter((link) => link.enable).map(linkWord);
  const ill = words.filter((one) => one !== "running").length;
  const params = { nodes: nodes.length, down, links: words.length, ill };
  if (quorum === false) return { tone: "bad", key: mayBeCutOff ? "health.cut_off" : "health.noquorum", params };
  if (down > 0 && ill > 0) return { tone: "bad", key: "health.both", params };
  if (down > 0) return { tone: "warn", key: words.length > 0 ? "health.nodes" : "health.nodes.nolinks", params };
  if (ill > 0) {
    const hard = words.some((one) => one === "disconnected" || one === "inconsistent" || one === "stalled");
    return { tone: hard ? "bad" : words.includes("connecting") ? "busy" : "warn", key: "health.links", params };
  }
  return { tone: "good", key: words.length > 0 ? "health.good" : sites.all > 0 ? "health.good.nodes" : "health.good.nolinks", params };
}
