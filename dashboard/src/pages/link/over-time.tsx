/** Rates, latency, backlog and bytes of a link, or of one of its classes, over the last hours. */
import { t } from "../../i18n";
import { showBytes, showCount, showDuration, showMicros, showRate } from "../../model/units";
import { cluster } from "../../state/cluster";
import { Card, Failure } from "../../ui/blocks";
import { Choice } from "../../ui/controls";
import { Curves, useHistory } from "../history";
import { useParam } from "../list-page";

const LATENCY = [
  { name: "p50_us", text: "p50", color: "out" },
  { name: "p95_us", text: "p95", color: "in" },
  { name: "p99_us", text: "p99", color: "published" },
];

export function NodeChoice({ value, onChange }: { value: string; onChange: (node: string) => void }) {
  const options = ["", ...(cluster.value?.nodes ?? [])].map((node) => ({ value: node, text: node || t("stats.cluster") }));
  return <Choice label={t("stats.node")} value={value} options={options} onChange={onChange} />;
}

export function OverTime({ link, classes }: { link: string; classes: string[] }) {
  const [node, setNode] = useParam("node");
  const [asked, setClass] = useParam("class");
  const { value, error, refresh, range, gaps } = useHistory({ link, node });
  const choices = classes.length > 0 ? ["", ...classes, "default"] : [];
  const chosen = choices.includes(asked) ? asked : "";
  const line = (name: string, text: string, color = "out") => ({ name: chosen ? `class/${chosen}/${name}` : name, text, color });
  const rates = [line("sent", t("history.sent")), line("received", t("history.received"), "in")];
  const bytes = [line("line_bytes_per_s", t("budget.line")), line("uncompressed_bytes_per_s", t("budget.uncompressed"), "published")];
  const options = choices.map((name) => ({ value: name, text: name || t("budget.all") }));
  const classChoice = choices.length > 0 ? <Choice label={t("budget.class")} value={chosen} options={options} onChange={setClass} /> : null;
  // The server leaves out a series that was always zero.
  const zeros = value?.series["buffered"]?.map((measured) => (measured === null ? null : 0)) ?? [];
  const curves = (title: string, lines: ReturnType<typeof line>[], show: (value: number) => string, least: number) => {
    const history = value && { ...value, series: { ...Object.fromEntries(lines.map(({ name }) => [name, zeros])), ...value.series } };
    return <Curves {...{ title, history, lines, show, least }} />;
  };
  return (
    <Card title={t("tab.history")} actions={[classChoice, <NodeChoice value={node} onChange={setNode} />, range]}>
      <Failure error={error} retry={refresh} />
      {gaps}
      <div class="over-time" hidden={!value && !!error}>
        {chosen ? null : curves(t("history.rates"), rates, showRate, 1)}
        {chosen ? null : <Curves title={t("history.latency")} history={value} lines={LATENCY} band={[2, 0]} show={showMicros} least={1000} none={t("history.latency.none")} />}
        {curves(t("history.lag"), [line("lag_ms", t("others.lag"))], showDuration, 1000)}
        {curves(t("history.depth"), [line("buffered", t("history.waiting"))], showCount, 20)}
        {curves(t("budget.bytes"), bytes, showBytes, 1000)}
        {curves(t("budget.drain"), [line("drain_s", t("budget.drain"))], (seconds) => showDuration(seconds * 1000), 10)}
        {curves(t("budget.drops"), [line("dropped_per_s", t("stats.dropped"))], showRate, 1)}
      </div>
    </Card>
  );
}
