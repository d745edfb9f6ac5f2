import { expect, test } from "vitest";
import { runs, timeTicks, valueTicks } from "../model/plot";

test("value ticks are round, start at zero and stay below the top", () => {
  expect(valueTicks(4, 4)).toEqual([0, 1, 2, 3, 4]);
  expect(valueTicks(23, 4)).toEqual([0, 5, 10, 15, 20]);
  expect(valueTicks(1, 4)).toEqual([0, 0.5, 1]);
  for (let high = 1; high < 1e12; high *= 1.37) {
    const ticks = valueTicks(high, 4);
    expect(ticks.length, String(high)).toBeGreaterThan(1);
    expect(ticks.length, String(high)).toBeLessThan(6);
    expect(ticks.at(-1)).toBeLessThanOrEqual(high);
  }
});

test("time ticks are round local times, with seconds only in a short range", () => {
  const at = (hour: number, minute: number, second: number) => new Date(2026, 0, 15, hour, minute, second).getTime();
  const texts = (from: number, to: number, most: number) => timeTicks(from, to, most).map((tick) => tick.text);
  expect(texts(at(9, 0, 10), at(9, 1, 10), 3)).toEqual(["09:00:30", "09:01:00"]);
  expect(texts(at(9, 2, 0), at(9, 17, 0), 4)).toEqual(["09:05", "09:10", "09:15"]);
  expect(texts(at(3, 10, 0), at(9, 10, 0), 4)).toEqual(["04:00", "06:00", "08:00"]);
});

test("a gap splits the values into runs, and zero is no gap", () => {
  expect(runs([null, 1, 0, null, null, 3])).toEqual([[1, 2], [5]]);
  expect(runs([])).toEqual([]);
});
