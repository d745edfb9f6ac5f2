/** A link's statistics card (U-6): ring chart, rates and other counters, for the cluster or one node. */
import { useState } from "preact/hooks";
import { api } from "../../api/endpoints";
import type { Link, MetricsReport } from "../../api/types";
import { t, type Key } from "../../i18n";
import { chosen, slices } from "../../model/statistics";
import { showBytes, showCount, showDuration, showMicros, showRate, showSeveral } from "../../model/units";
import { directions, partial } from "../../model/status";
import { usePoll } from "../../state/poll";
import { Card, Facts, noteOf } from "../../ui/blocks";
import { Bars, Ring } from "../../ui/charts";
import { Button } from "../../ui/controls";
import { resetStatistics } from "./actions";
import { showDrain, showRatio } from "./budget";
import { NodeChoice } from "./over-time";

/** Number of bars in the rate chart: one minute of samples. */
const BARS = 12;

interface Props {
  link: Link;
  report: MetricsReport | undefined;
  refresh: () => void;
}

export function Statistics({ link, report, refresh }: Props) {
  const [node, setNode] = useState("");
  const nodes = report?.node_metrics.map((row) => row.node) ?? [];
  const known = node === "" || nodes.includes(node) ? node : "";
  const metrics = chosen(report, known);
  const forwarding = metrics?.forwarding;
  const parts = forwarding ? slices(forwarding) : [];
  const number = (value: number | undefined) => (value === undefined ? "–" : showCount(value));
  const rate = (value: number | undefined) => (value === undefined ? "–" : showRate(value));
  const lines: [Key, string, number | undefined, boolean?][] = [
    ["stats.success", "s-success", forwarding?.success],
    ["stats.processing", "s-processing", forwarding && forwarding.queuing + forwarding.inflight],
    ["stats.inflight", "", forwarding?.inflight, true],
    ["stats.queuing", "", forwarding?.queuing, true],
    ["stats.failed", "s-failed", forwarding?.failed],
    ["stats.dropped", "s-dropped", forwarding?.dropped],
  ];
  const history = usePoll((signal) => api.history({ minutes: 2, link: link.name, node: known }, { signal }), 5000, [link.name, known]);
  const recent = (history.value?.series["sent"] ?? []).slice(-BARS);
  const reset = async () => {
    if (await resetStatistics(link.name)) refresh();
  };
  return (
    <Card
      title={t("stats.title")}
      {...noteOf(partial(nodes.length, report?.node_metrics.filter((row) => row.reason).length ?? 0))}
      actions={
        <>
          <NodeChoice value={known} onChange={setNode} />
          <Button small icon="refresh" onClick={refresh}>
            {t("stats.refresh")}
          </Button>
          <Button small writes onClick={() => void reset()}>
            {t("stats.reset")}
          </Button>
        </>
      }
    >
      <div class="stats">
        <div class="stats-ring">
          <Ring
            slices={parts}
            total={forwarding?.matched ?? 0}
            label={t("stats.alt", {
              total: forwarding?.matched ?? 0,
              success: forwarding?.success ?? 0,
              failed: forwarding?.failed ?? 0,
              dropped: forwarding?.dropped ?? 0,
            })}
          />
          <dl class="ring-lines">
            {lines.map(([key, swatch, value, sub]) => (
              <div key={key} class={sub ? "sub" : ""}>
                <dt>
                  {swatch ? <span class={`swatch ${swatch}`} aria-hidden="true" /> : null}
                  {t(key)}
                </dt>
                <dd title={value === undefined ? undefined : String(value)}>{number(value)}</dd>
              </div>
            ))}
          </dl>
        </div>
        <div class="stats-rate">
          <h3>
            {t("rate.title")} <span class="soft">{t("unit.rate")}</span>
          </h3>
          <div class="rate-now">
            <div>
              <span class="soft">{t(link.enable && directions(link).out.tone !== "good" ? "rate.buffering" : "rate.now")}</span>
              <strong>{rate(forwarding?.rate)}</strong>
            </div>
            <Bars values={recent} slots={BARS} label={t("rate.bars")} />
          </div>
          <Facts
            items={[
              [t("rate.last5m"), rate(forwarding?.rate_last5m)],
              [t("rate.max"), rate(forwarding?.rate_max)],
            ]}
          />
        </div>
        <div class="stats-other">
          <h3>{t("others.title")}</h3>
          <Facts items={others(metrics)} />
        </div>
      </div>
    </Card>
  );
}

function others(metrics: ReturnType<typeof chosen>): [string, string][] {
  const number = (value: number | undefined) => (value === undefined ? "–" : showCount(value));
  const facts: [string, string][] = [
    [t("others.routes"), number(metrics?.router.routes)],
    [t("others.retried"), number(metrics?.forwarding.retried)],
    [t("others.unwanted"), number(metrics?.forwarding.unwanted)],
    [t("others.received"), number(metrics?.inbound?.received)],
    [t("others.delivered"), number(metrics?.inbound?.delivered)],
  ];
  if (metrics?.inbound?.looped) facts.push([t("others.looped"), number(metrics.inbound.looped)]);
  if (metrics?.inbound?.retained_synced) facts.push([t("others.retained_synced"), number(metrics.inbound.retained_synced)]);
  const line = metrics?.line;
  if (line?.sent) {
    facts.push([t("others.line"), showSeveral([line.sent, line.received].map(showBytes))]);
    facts.push([t("others.uncompressed"), showSeveral([line.sent_uncompressed, line.received_uncompressed].map(showBytes))]);
    facts.push([t("budget.ratio"), showRatio(line.compression_ratio)]);
  }
  const latency = metrics?.forwarding.latency_us;
  if (latency) {
    const measured = latency.count !== 0;
    facts.push([t("others.latency"), measured ? showSeveral([latency.p50, latency.p95, latency.p99].map(showMicros)) : "–"]);
  }
  const buffer = metrics?.buffer;
  if (buffer) {
    facts.push([t("others.buffer"), showBytes(buffer.bytes)]);
    if (buffer.limit_bytes) facts.push([t("resources.buffer.limit"), showBytes(buffer.limit_bytes)]);
    if (buffer.full_in_s !== undefined) facts.push([t("resources.buffer.full_in"), buffer.full_in_s === 0 ? t("resources.buffer.full") : showDuration(buffer.full_in_s * 1000)]);
    if (buffer.memory_bytes !== undefined) facts.push([t("resources.buffer.memory"), showBytes(buffer.memory_bytes)]);
    if (buffer.lag_ms !== undefined) facts.push([t("others.lag"), showDuration(buffer.lag_ms)]);
    if (buffer.messages > 0 && buffer.drain_s !== 0) facts.push([t("budget.drain"), showDrain(buffer)]);
  }
  const replication = metrics?.replication;
  if (replication) {
    facts.push([t("others.pending"), number(replication.pending)]);
    facts.push([t("others.bootstrap"), replication.bootstraps === 0 ? "–" : showDuration(replication.last_bootstrap_ms)]);
  }
  return facts;
}
