/** Ring, bar and line charts. Each is accompanied by its values as text. */
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { t } from "../i18n";
import { runs, timeTicks, valueTicks } from "../model/plot";
import type { Slice } from "../model/statistics";
import { showCount } from "../model/units";

const RADIUS = 42;
const AROUND = 2 * Math.PI * RADIUS;

export function Ring({ slices, total, label }: { slices: Slice[]; total: number; label: string }) {
  return (
    <svg class="ring" viewBox="0 0 120 120" role="img" aria-label={label}>
      <circle class="ring-track" cx="60" cy="60" r={RADIUS} fill="none" stroke-width="12" />
      {slices
        .filter((slice) => slice.share > 0)
        .map((slice) => (
          <circle
            key={slice.name}
            class={`ring-slice s-${slice.name}`}
            cx="60"
            cy="60"
            r={RADIUS}
            fill="none"
            stroke-width="12"
            stroke-dasharray={`${Math.max(slice.share * AROUND - (slice.share < 1 ? 1 : 0), 0.5)} ${AROUND}`}
            stroke-dashoffset={-slice.from * AROUND}
            transform="rotate(-90 60 60)"
          />
        ))}
      <text class="ring-total" x="60" y="61" text-anchor="middle">
        {showCount(total)}
      </text>
      <text class="ring-label" x="60" y="77" text-anchor="middle">
        {t("stats.total")}
      </text>
    </svg>
  );
}

/** A bar chart of the last minute, with the newest value on the right. */
export function Bars({ values, slots, label }: { values: (number | null)[]; slots: number; label: string }) {
  const most = Math.max(...values.map(Number), 0);
  const from = slots - values.length;
  return (
    <svg class="bars" viewBox={`0 0 ${slots * 10} 40`} preserveAspectRatio="none" role="img" aria-label={label}>
      {Array.from({ length: slots }, (_, slot) => {
        const value = values[slot - from] ?? null;
        if (value === null) return null;
        const height = most > 0 ? Math.max((value / most) * 38, value > 0 ? 2 : 1) : 1;
        return (
          <rect key={slot} class={value > 0 ? "bar" : "bar none"} x={slot * 10 + 1.5} y={40 - height} width="7" height={height} rx="1" />
        );
      })}
    </svg>
  );
}

interface ChartProps {
  times: number[];
  /** `color` is a CSS class. */
  series: { color: string; values: (number | null)[] }[];
  label: string;
  /** Indices of the two series between which the area is shaded, the upper one first. By default, each is shaded to zero. */
  band?: readonly [number, number];
  /** Formats a value for the y axis. */
  show: (value: number) => string;
  /** Minimum upper bound of the y axis. */
  least: number;
}

export function Chart(props: ChartProps) {
  const box = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const watch = new ResizeObserver(([entry]) => setWidth(entry?.contentRect.width ?? 0));
    if (box.current) watch.observe(box.current);
    return () => watch.disconnect();
  }, []);
  return (
    <div class={props.band ? "chart band" : "chart"} role="img" aria-label={props.label} ref={box}>
      {width > 0 ? <Plot {...props} right={width - 26} /> : null}
    </div>
  );
}

/** Edges of the plotting area, in pixels. */
const [LEFT, TOP, BOTTOM] = [56, 8, 164];
/** Minimum distance between two labels of the time axis. */
const TICK_PIXELS = 60;
/** Minimum range of the time axis, so that the first few readings are drawn at a sensible scale. */
const WINDOW_MIN_MS = 60_000;

function Plot({ times, series, band, show, least, right }: ChartProps & { right: number }) {
  const to = times.at(-1) ?? 0;
  const from = Math.min(times[0] ?? to, to - WINDOW_MIN_MS);
  const high = Math.max(least, ...series.flatMap(({ values }) => values.map((value) => (value ?? 0) * 1.15)));
  const x = (time: number) => Math.round(LEFT + ((time - from) / (to - from)) * (right - LEFT));
  const y = (value: number) => Math.round(BOTTOM - (value / high) * (BOTTOM - TOP));
  // A series that does not exist lies on the time axis.
  const points = (run: number[], of: number) => run.map((index) => `${x(times[index] ?? to)},${y(series[of]?.values[index] ?? 0)}`).join(" ");
  const area = (upper: number, lower: number) =>
    runs(series[upper]?.values ?? [])
      .map((run) => `M${points(run, upper)} ${points([...run].reverse(), lower)}z`)
      .join("");
  return (
    <svg aria-hidden="true">
      {valueTicks(high, 4).map((value) => (
        <>
          <path d={`M${LEFT},${y(value) + 0.5}H${right}`} />
          <text x={LEFT - 6} y={y(value) + 4} text-anchor="end">
            {show(value)}
          </text>
        </>
      ))}
      {timeTicks(from, to, (right - LEFT) / TICK_PIXELS).map(({ at, text }) => (
        <>
          <path d={`M${x(at) + 0.5},${TOP}V${BOTTOM}`} />
          <text x={x(at)} y={BOTTOM + 16} text-anchor="middle">
            {text}
          </text>
        </>
      ))}
      {series.map(({ color, values }, index) => (
        <g class={`curve ${color}`}>
          {!band || band[1] === index ? <path class="area" d={band ? area(...band) : area(index, -1)} /> : null}
          {/* `h0` makes a single reading a dot. */}
          <path d={runs(values).map((run) => `M${points(run, index)}h0`).join("")} />
        </g>
      ))}
    </svg>
  );
}

export function Legend({ items }: { items: { color: string; text: string; value: string }[] }) {
  return (
    <ul class="legend">
      {items.map((item) => (
        <li key={item.text}>
          <span class={`swatch ${item.color}`} aria-hidden="true" />
          {item.text} <strong>{item.value}</strong>
        </li>
      ))}
    </ul>
  );
}
