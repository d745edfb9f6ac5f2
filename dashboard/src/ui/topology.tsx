/**
 * A diagram of this cluster and its remotes, with one arrow per direction. A hidden list gives the same information to
 * screen readers.
 */
import type { Link, LinkMetrics } from "../api/types";
import { t, word } from "../i18n";
import { sitesTone, worst, type SiteCounts } from "../model/health";
import type { Rates } from "../model/link-rates";
import { directions, linkWord, toneOf, type Directions, type Tone } from "../model/status";
import { showRate } from "../model/units";
import { linkHref } from "../router";
import { at } from "../root";
import { usePhone } from "./virtual";

export interface Traffic extends Rates {
  metrics?: LinkMetrics | undefined;
}

const ROW = 74;

const short = (name: string, most: number) => (name.length > most ? `${name.slice(0, most - 1)}…` : name);
const rate = (value: number | undefined) => (value === undefined ? "–" : showRate(value));

const texts = (link: Link, traffic: Traffic, way: Directions) => ({ out: outgoing(link, traffic, way), in: incoming(link, traffic, way) });

function outgoing(link: Link, { metrics, matched, sent }: Traffic, way: Directions): string {
  if (!link.enable) return t("flow.nothing_out");
  if (link.paused || (way.out.tone !== "good" && !sent)) {
    const count = metrics?.buffer?.messages;
    return count ? t("flow.buffering", { rate: rate(matched), count }) : t("flow.nothing_out");
  }
  if (link.protocol && link.send) return `${t("topology.rate", { rate: rate(sent) })} · ${t("topology.filters", { count: link.send.length })}`;
  return t("topology.rate", { rate: rate(sent) }) + (metrics ? ` · ${t("topology.routes", { count: metrics.router.routes })}` : "");
}

function incoming(link: Link, { received }: Traffic, way: Directions): string {
  if (!link.enable) return received ? t("flow.discarded", { name: short(link.name, 20), rate: rate(received) }) : t("flow.nothing_in");
  if (way.in.state === "send_only") return t("flow.no_topics");
  if (way.in.tone !== "good" && !received) return t("flow.nothing_in");
  return `${t("topology.rate", { rate: rate(received) })} · ${t("topology.filters", { count: link.topics.length })}`;
}

/** One box beside this cluster, with the arrows to and from it. */
interface Remote {
  href: string;
  name: string;
  state: string;
  tone: Tone;
  out: Arrow;
  in: Arrow;
}

interface Arrow {
  tone: Tone;
  text: string;
  /** The text at phone width. */
  brief: string;
  /** The state, for screen readers. */
  state: string;
}

function ofLink(link: Link, traffic: Traffic): Remote {
  const [way, state] = [directions(link), linkWord(link)];
  const says = texts(link, traffic, way);
  const arrow = (side: "out" | "in", perSecond: number | undefined): Arrow => {
    const { tone, state } = way[side];
    return { tone, text: says[side], brief: tone === "good" ? `${rate(perSecond)}/s` : "", state: word("state", state) };
  };
  return { href: linkHref(link.name), name: link.name, state: word("state", state), tone: toneOf(state), out: arrow("out", traffic.sent), in: arrow("in", traffic.received) };
}

function ofSites(sites: SiteCounts): Remote {
  const tone = sitesTone(sites);
  const arrow = { tone, text: "", brief: "", state: "" };
  return { href: at("/sites"), name: t("menu.sites"), state: t("topology.sites", sites), tone, out: arrow, in: arrow };
}

interface TopologyProps {
  local: string;
  links: Link[];
  traffic: Map<string, Traffic>;
  /** The number of links that are not shown. */
  more: number;
  sites: SiteCounts;
  alarms: readonly Tone[];
}

export function Topology(props: TopologyProps) {
  const phone = usePhone();
  const { local, sites, alarms } = props;
  const remotes = [...props.links.map((link) => ofLink(link, props.traffic.get(link.name) ?? {})), ...(sites.all > 0 ? [ofSites(sites)] : [])];
  const width = phone ? 340 : 760;
  const boxWidth = phone ? 106 : 190;
  const height = Math.max(remotes.length * ROW + 8, 112);
  const middle = height / 2;
  const own = Math.min(Math.max(60, remotes.length * 26 + 12), height - 8);
  const right = width - boxWidth;
  return (
    <figure class="topology">
      <svg viewBox={`0 0 ${width} ${height}`} role="group" aria-label={t("topology.alt", { name: local, count: remotes.length })}>
        <defs>
          {(["good", "busy", "bad", "warn", "off"] as const).map((tone) => (
            <marker key={tone} id={`head-${tone}`} viewBox="0 0 8 8" refX="7" refY="4" markerWidth="10" markerHeight="10" markerUnits="userSpaceOnUse" orient="auto">
              <path d="M0 0.5 8 4 0 7.5z" class={`arrow-head ${tone}`} />
            </marker>
          ))}
        </defs>
        <g class={`cluster local${alarms.length > 0 ? ` alarmed ${worst(alarms)}` : ""}`} aria-hidden="true">
          <rect x="1" y={middle - own / 2} width={boxWidth} height={own} rx="8" />
          <text x={1 + boxWidth / 2} y={middle - 2} text-anchor="middle" class="cluster-name">
            {short(local, phone ? 12 : 24)}
          </text>
          <text x={1 + boxWidth / 2} y={middle + 15} text-anchor="middle" class="cluster-note">
            {alarms.length > 0 ? t("topology.alarms", { count: alarms.length }) : t("topology.here")}
          </text>
        </g>
        {remotes.map((remote, index) => {
          const y = index * ROW + ROW / 2 + (height - remotes.length * ROW) / 2;
          // Each arrow curves from this cluster's box to the remote's row, and then runs straight.
          const bend = boxWidth + (phone ? 22 : 70);
          const start = middle + (remotes.length > 1 ? ((index / (remotes.length - 1)) * 2 - 1) * (own / 2 - 16) : 0);
          const curve = (up: number) =>
            `M${boxWidth + 3} ${start + up} C${bend} ${start + up} ${bend - (phone ? 14 : 40)} ${y + up} ${bend + 8} ${y + up} L${right - 5} ${y + up}`;
          const back = (up: number) =>
            `M${right - 3} ${y + up} L${bend + 8} ${y + up} C${bend - (phone ? 14 : 40)} ${y + up} ${bend} ${start + up} ${boxWidth + 5} ${start + up}`;
          const label = (bend + right) / 2;
          return (
            <g key={remote.href}>
              <g aria-hidden="true">
                <path d={curve(-6)} class={`arrow ${remote.out.tone}`} marker-end={`url(#head-${remote.out.tone})`} />
                <path d={back(6)} class={`arrow ${remote.in.tone}`} marker-end={`url(#head-${remote.in.tone})`} />
                <text x={label} y={y - 13} text-anchor="middle" class="arrow-text">
                  {phone ? remote.out.brief : remote.out.text}
                </text>
                <text x={label} y={y + 22} text-anchor="middle" class="arrow-text">
                  {phone ? remote.in.brief : remote.in.text}
                </text>
              </g>
              <a href={remote.href} class={`cluster remote ${remote.tone}`}>
                <rect x={right - 1} y={y - 24} width={boxWidth} height="48" rx="8" />
                <circle cx={right + 13} cy={y - 7} r="4" class={`dot ${remote.tone}`} />
                <text x={right + 23} y={y - 2} class="cluster-name">
                  {short(remote.name, phone ? 9 : 17)}
                </text>{" "}
                <text x={right + 23} y={y + 14} class="cluster-note">
                  {remote.state}
                </text>
              </a>
            </g>
          );
        })}
      </svg>
      <ul class="sr-only">
        {remotes.map((remote) => (
          <li key={remote.href}>
            {remote.name}: {remote.state}.{" "}
            {remote.out.state ? `${t("direction.out")}: ${remote.out.state}, ${remote.out.text}. ${t("direction.in")}: ${remote.in.state}, ${remote.in.text}.` : null}
          </li>
        ))}
      </ul>
      {props.more > 0 ? (
        <figcaption>
          <a href={at("/cluster-linking")}>{t("topology.more", { count: props.more })}</a>
        </figcaption>
      ) : null}
    </figure>
  );
}

/** The large diagram of one link's two directions, with their states as text (U-6). */
export function DirectionsPicture({ link, local, traffic }: { link: Link; local: string; traffic: Traffic }) {
  const way = directions(link);
  const says = texts(link, traffic, way);
  return (
    <div class="ways">
      <div class="way-end" title={local}>{short(local, 40)}</div>
      <div class="way-lines">
        <Way tone={way.out.tone} to="right" name={t("direction.out")} state={word("state", way.out.state)} text={says.out} />
        <Way tone={way.in.tone} to="left" name={t("direction.in")} state={word("state", way.in.state)} text={says.in} />
      </div>
      <div class="way-end" title={link.name}>{short(link.name, 40)}</div>
    </div>
  );
}

function Way(props: { tone: string; to: "left" | "right"; name: string; state: string; text: string }) {
  return (
    <div class={`way ${props.tone}`}>
      <p>
        <span>{props.name}</span> <strong>{props.state}</strong>
      </p>
      <svg class="way-arrow" viewBox="0 0 200 10" preserveAspectRatio="none" aria-hidden="true" focusable="false">
        <path d="M0 5h200" class={`arrow ${props.tone}`} vector-effect="non-scaling-stroke" />
      </svg>
      <span class={`way-head ${props.to}`} aria-hidden="true" />
      <p class="way-text">{props.text}</p>
    </div>
  );
}
