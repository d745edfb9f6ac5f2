/** Charts of the metrics history that the nodes keep, with a time range selector. */
import { api } from "../api/endpoints";
import type { History } from "../api/types";
import { t } from "../i18n";
import { usePoll } from "../state/poll";
import { Notice } from "../ui/blocks";
import { Chart, Legend } from "../ui/charts";
import { Segmented, Skeleton } from "../ui/controls";
import { optionsOf } from "../ui/form";
import { useParam } from "./list-page";

const MINUTES = ["15", "60", "360"];

export function useHistory(of: { link?: string; node?: string }) {
  const [asked, setRange] = useParam("minutes");
  const minutes = MINUTES.includes(asked) ? asked : "15";
  const polled = usePoll((signal) => api.history({ minutes: Number(minutes), ...of }, { signal }), minutes === "15" ? 5000 : 20_000, [minutes, of]);
  const gaps = polled.value?.incomplete.length ? <Notice tone="off">{t("history.gaps")}</Notice> : null;
  return { ...polled, gaps, range: <Segmented label={t("range")} value={minutes} options={optionsOf("range", MINUTES)} onChange={setRange} /> };
}

interface Props {
  title: string;
  history: History | undefined;
  /** `color` selects the CSS variable `--series-<color>`. */
  lines: readonly { name: string; text: string; color: string }[];
  show: (value: number) => string;
  least: number;
  /** Indices of the two lines between which the area is shaded, the upper one first. */
  band?: [number, number];
  /** Text shown if the time range has samples, but none of them has a value. */
  none?: string;
}

export function Curves({ title, history, lines, none, ...chart }: Props) {
  const drawn = lines.map((line) => {
    const values = history?.series[line.name] ?? [];
    const last = values.at(-1) ?? null;
    return { ...line, values, value: last === null ? "–" : chart.show(last) };
  });
  const empty = drawn.every((line) => line.values.every((value) => value === null));
  return (
    <section class="curves">
      <h3>{title}</h3>
      <Legend items={drawn} />
      {!history ? (
        <Skeleton />
      ) : empty ? (
        <p class="chart-none soft">{history.incomplete.length > 0 ? "–" : none && history.times.length > 0 ? none : t("history.none")}</p>
      ) : (
        <Chart
          {...chart}
          times={history.times}
          label={`${title}: ${drawn.map((line) => `${line.text} ${line.value}`).join(", ")}`}
          series={drawn}
        />
      )}
    </section>
  );
}
