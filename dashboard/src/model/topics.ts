/** The figures of a sample of the busiest topics. */

/** Formats a count that is only known to lie between two bounds. */
export function showBetween(least: number, most: number, show: (value: number) => string): string {
  return show(least) === show(most) ? show(least) : `${show(least)} – ${show(most)}`;
}

/** Formats a share in whole percent, without rounding a part to nothing or to everything. */
export function showShare(part: number, all: number): string {
  const percent = all > 0 ? Math.round((part / all) * 100) : 0;
  if (percent === 0 && part > 0) return "<1%";
  return percent === 100 && part < all ? ">99%" : `${percent}%`;
}

export const perSecond = (count: number, elapsedMs: number): number => (elapsedMs > 0 ? (count * 1000) / elapsedMs : 0);
