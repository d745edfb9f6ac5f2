/** A table of the link's status, reason and counters on each node. Unreachable nodes are marked. */
import type { Link, MetricsReport } from "../../api/types";
import { t, word } from "../../i18n";
import { describe } from "../../i18n/reasons";
import { byReason, linkReason, nodeWord, partial, toneOf } from "../../model/status";
import { showCount, showRate } from "../../model/units";
import { Card, noteOf } from "../../ui/blocks";
import { Tag } from "../../ui/controls";

export function NodeStatusTable({ link, report, local }: { link: Link; report: MetricsReport | undefined; local: string }) {
  const statuses = new Map((link.node_status ?? []).map((row) => [row.node, row]));
  const metrics = new Map((report?.node_metrics ?? []).map((row) => [row.node, row.reason ? undefined : row.metrics]));
  const nodes = [...new Set([...statuses.keys(), ...metrics.keys()])].sort();
  const silent = nodes.filter((node) => statuses.get(node)?.reason?.code === "node_unreachable");
  return (
    <Card title={t("node_status.title")} {...noteOf(partial(nodes.length, silent.length))}>
      <div class="scroll" tabIndex={0} role="group" aria-label={t("node_status.title")}>
        <table class="table">
          <thead>
            <tr>
              <th>{t("nodes.name")}</th>
              <th>{t("status")}</th>
              <th>{t("node_status.replication")}</th>
              <th class="end">{t("links.routes")}</th>
              <th class="end">{t("stats.matched")}</th>
              <th class="end">{t("stats.success")}</th>
              <th class="end">{t("stats.failed")}</th>
              <th class="end">{t("stats.dropped")}</th>
              <th class="end">{t("others.retried")}</th>
              <th class="end">{t("rate.short")}</th>
            </tr>
          </thead>
          <tbody>
            {nodes.map((node) => {
              const status = statuses.get(node);
              const unheard = status?.reason?.code === "node_unreachable";
              const row = unheard ? undefined : metrics.get(node);
              const state = status ? nodeWord(status, link.enable, link.paused) : "unreachable";
              const why = status?.reason ? describe(status.reason, link, local) : undefined;
              const number = (value: number | undefined) => (
                <td class="end" title={value === undefined ? undefined : String(value)}>
                  {value === undefined ? "–" : showCount(value)}
                </td>
              );
              return (
                <tr key={node} class={unheard ? "partial" : ""}>
                  <th scope="row">{node}</th>
                  <td>
                    <Tag tone={toneOf(state)}>{word("state", state)}</Tag>
                    {why && state !== "running" && status?.reason?.code !== linkReason(link)?.code ? <p class="cell-note">{why.sentence}</p> : null}
                  </td>
                  <td title={status?.since}>
                    {unheard ? "–" : word("state", byReason(status?.replication_status ?? "", status?.reason), "–")}
                  </td>
                  {number(row?.router.routes)}
                  {number(row?.forwarding.matched)}
                  {number(row?.forwarding.success)}
                  {number(row?.forwarding.failed)}
                  {number(row?.forwarding.dropped)}
                  {number(row?.forwarding.retried)}
                  <td class="end">{row ? showRate(row.forwarding.rate) : "–"}</td>
                </tr>
              );
            })}
          </tbody>
        </table>
      </div>
    </Card>
  );
}
