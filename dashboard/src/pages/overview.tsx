/** The overview page: a one-sentence health summary, followed by links, traffic, alarms and nodes. */
import { useRef } from "preact/hooks";
import { api } from "../api/endpoints";
import { sites as sitesApi, SITES_MAX } from "../api/sites";
import type { NodeInfo, NodeNumbers } from "../api/types";
import { t, word } from "../i18n";
import { alarmReason } from "../i18n/alarms";
import { causes } from "../model/alarms";
import { countSites, isCounted } from "../model/health";
import { arrange, troubles } from "../model/link-list";
import { LinkRates } from "../model/link-rates";
import { inAll, ofClients } from "../model/statistics";
import { reasonTone, tolerates } from "../model/status";
import { showBytes, showDuration } from "../model/units";
import { cluster, isolation } from "../state/cluster";
import { pageDoubt } from "../state/doubts";
import { usePoll } from "../state/poll";
import { mayWrite } from "../state/session";
import { linkHref } from "../router";
import { at } from "../root";
import { Card, Empty, Failure, Notice, PageHead, ReasonNotice } from "../ui/blocks";
import { Skeleton, Tag } from "../ui/controls";
import { Topology, type Traffic } from "../ui/topology";
import { AlarmTable, LinkNames } from "./alarms";
import { SupportBundle } from "./overview/bundle";
import { Figures } from "./overview/figures";
import { Headline } from "./overview/headline";
import { SessionHomes } from "./overview/homes";
import { Throughput } from "./overview/throughput";
import { Usage } from "./overview/usage";

/** Maximum number of remotes in the topology diagram. Links with problems come first. */
const SHOWN_MAX = 8;
const EVERY_MS = 3000;
/** Maximum number of link problems, and of alarm causes, shown on the overview. */
const CAUSES_MAX = 3;

export function Overview() {
  const nodes = usePoll((signal) => api.nodes({ signal }), 5000, ["nodes"]);
  const stats = usePoll((signal) => api.stats({ signal }), 5000, ["stats"]);
  const alarms = usePoll((signal) => api.alarms({ signal }), 10_000, ["alarms"], ["alarms"]);
  const links = usePoll((signal) => api.links({ signal }), 5000, ["links"], ["links"]);
  const sites = usePoll((signal) => sitesApi.list({ limit: SITES_MAX }, { signal }), 10_000, ["sites"]);
  const all = links.value ?? [];
  const shown = arrange(all, { sort: "status" }).slice(0, SHOWN_MAX);
  const traffic = useTraffic(shown.map((link) => link.name));

  const info = cluster.value;
  const sources = [nodes, links, alarms, sites];
  const active = alarms.value && causes(alarms.value);
  const facts = {
    nodes: nodes.value ?? [],
    quorum: info?.quorum,
    mayBeCutOff: isolation.value !== "quorum_lost",
    doubt: { ...pageDoubt.value, outdated: pageDoubt.value.outdated || sources.some((source) => source.error) },
    links: all,
    sites: countSites(sites.value?.data ?? []),
    alarms: (active ?? []).filter(isCounted).map(({ alarm }) => reasonTone(alarmReason(alarm) ?? "")),
  };
  const isLoading = sources.some((source) => source.loading);

  return (
    <>
      <PageHead title={t("menu.overview")} />
      <Failure error={sources.find((source) => source.error)?.error} retry={() => sources.forEach((source) => source.refresh())} />
      {isLoading ? <span class="ghost headline" /> : <Headline facts={facts} survives={tolerates(facts.nodes, info?.failures_tolerated)} />}
      {troubles(all)
        .slice(0, CAUSES_MAX)
        .map(({ reason, first, count }) =>
          reason.code === "unknown_cluster" && count === 1 ? (
            <Notice key={reason.code} tone="warn">
              <a href={linkHref(first.name)}>{t("half.next", { name: first.name })}</a>
            </Notice>
          ) : (
            <ReasonNotice key={reason.code} reason={reason} tone={reasonTone(reason.code)} link={first} local={info?.name ?? ""} who={<LinkNames first={first.name} count={count} code={reason.code} />} />
          ),
        )}

      <Figures stats={stats.value} />
      <div class="grid overview">
        <Card title={t("topology.title")} class="span2">
          {links.loading || sites.loading ? (
            <Skeleton />
          ) : links.value && all.length === 0 && facts.sites.all === 0 ? (
            <Empty title={t("topology.none")}>
              <a class="button primary" href={at("/cluster-linking/create")}>
                {t("links.create")}
              </a>
            </Empty>
          ) : (
            <Topology local={info?.name ?? "–"} links={shown} traffic={traffic} more={all.length - shown.length} sites={facts.sites} alarms={facts.alarms} />
          )}
        </Card>
        <Throughput />
        <Card title={t("alarms.title")} class="span2" note={active && active.length > CAUSES_MAX ? t("count.of", { shown: CAUSES_MAX, all: active.length }) : ""} actions={<a href={at("/alarms")}>{t("alarms.all")}</a>}>
          <AlarmTable rows={active?.slice(0, CAUSES_MAX)} source={alarms} />
        </Card>
        <Card title={t("nodes.title")} class="span2">
          {nodes.loading ? <Skeleton /> : <NodeTable nodes={nodes.value ?? []} stats={stats.value ?? []} />}
        </Card>
        <SessionHomes />
        <Usage />
        {mayWrite.value ? <SupportBundle /> : null}
      </div>
    </>
  );
}

/** Polls the metrics and rates of the links in the topology diagram. */
function useTraffic(names: readonly string[]): Map<string, Traffic> {
  const rates = useRef(new Map<string, LinkRates>());
  const polled = usePoll(
    async (signal) => {
      const reports = await Promise.all(names.map((name) => api.linkMetrics(name, { signal }).catch(() => undefined)));
      const now = Date.now();
      const counters = new Map(names.map((name) => [name, rates.current.get(name) ?? new LinkRates()]));
      rates.current = counters;
      return new Map(
        names.map((name, index): [string, Traffic] => {
          const report = reports[index];
          return [name, report ? { metrics: report.metrics, ...counters.get(name)?.next(now, report) } : {}];
        }),
      );
    },
    EVERY_MS,
    ["traffic", ...[...names].sort()],
  );
  return polled.value ?? new Map();
}

const memory = (value: number | undefined) => (value === undefined ? "–" : showBytes(value));

function NodeTable({ nodes, stats }: { nodes: NodeInfo[]; stats: NodeNumbers[] }) {
  const applied = Math.max(...nodes.map((node) => node.applied ?? 0));
  const lagOf = (node: NodeInfo) => (node.applied === undefined ? undefined : Math.max(applied - node.applied, 0));
  const hasMemory = nodes.some((node) => node.memory_used !== undefined);
  const hasUptime = nodes.some((node) => node.uptime !== undefined);
  return (
    <div class="scroll" tabIndex={0} role="group" aria-label={t("nodes.title")}>
      <table class="table">
        <thead>
          <tr>
            <th>{t("nodes.name")}</th>
            <th>{t("status")}</th>
            <th>{t("nodes.role")}</th>
            <th class="end">{t("nodes.lag")}</th>
            <th class="end">{t("menu.clients")}</th>
            <th class="end">{t("clients.links")}</th>
            {hasMemory ? <th class="end">{t("nodes.resident")}</th> : null}
            {hasUptime ? <th class="end">{t("nodes.uptime")}</th> : null}
            <th>{t("nodes.version")}</th>
          </tr>
        </thead>
        <tbody>
          {nodes.map((node) => {
            const running = node.node_status === "running";
            const numbers = stats.filter((row) => row.node === node.node);
            const own = node.node === cluster.value?.self;
            return (
              <tr key={node.node} class={running ? "" : "partial"}>
                <th scope="row">
                  {node.node}
                  {own ? <span class="soft minor"> {t("nodes.self")}</span> : null}
                </th>
                <td>
                  <Tag tone={running ? "good" : "bad"}>{word("state", running || cluster.value?.quorum !== false ? node.node_status : "unreachable")}</Tag>
                </td>
                <td>{word("role", node.role ?? "", node.role ?? "–")}</td>
                <td class="end">{lagOf(node) ?? "–"}</td>
                <td class="end">{ofClients(numbers, "clients") ?? "–"}</td>
                <td class="end">{inAll(numbers, "link_connections") ?? "–"}</td>
                {hasMemory ? <td class="end">{memory(node.memory_used)}</td> : null}
                {hasUptime ? <td class="end">{node.uptime === undefined ? "–" : showDuration(node.uptime)}</td> : null}
                <td title={node.commit}>{node.version || "–"}</td>
              </tr>
            );
          })}
        </tbody>
      </table>
    </div>
  );
}
