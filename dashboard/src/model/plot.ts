/** The geometry of a line chart: the ticks of its axes, and the runs of values between gaps. */

/** Steps of the time axis in seconds. Each divides an hour or is a whole number of hours. */
const TIME_STEPS = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800];

/** Multiples of a round step from 0 to `high`, with at most `most` steps. */
export function valueTicks(high: number, most: number): number[] {
  const power = 10 ** Math.floor(Math.log10(high / most));
  const step = power * ([1, 2, 5].find((factor) => high / (factor * power) < most + 1) ?? 10);
  return Array.from({ length: Math.floor(high / step) + 1 }, (_, index) => index * step);
}

/** At most `most` round local times between two times in milliseconds, with their labels. */
export function timeTicks(from: number, to: number, most: number): { at: number; text: string }[] {
  const seconds = TIME_STEPS.find((step) => (to - from) / 1000 / step < most) ?? 21_600;
  const step = seconds * 1000;
  const offset = new Date(to).getTimezoneOffset() * 60_000;
  const first = Math.ceil((from - offset) / step) * step + offset;
  return Array.from({ length: Math.floor((to - first) / step) + 1 }, (_, index) => {
    const at = first + index * step;
    return { at, text: new Date(at).toTimeString().slice(0, seconds < 60 ? 8 : 5) };
  });
}

/** The indices of each run of measured values. A chart draws no line across a gap. */
export function runs(values: readonly (number | null)[]): number[][] {
  const all: number[][] = [];
  values.forEach((value, index) => {
    if (value === null) return;
    if ((values[index - 1] ?? null) === null) all.push([]);
    all.at(-1)?.push(index);
  });
  return all;
}
