/** Combines an edit with a version that was stored meanwhile, and describes that version (decision 96). */

type Json = Record<string, unknown>;

export const same = (one: unknown, other: unknown): boolean => JSON.stringify(one) === JSON.stringify(other);

/** Whether a value has independent parts. A list is ordered, and a quantity's number depends on its unit. */
const isGroup = (value: unknown): value is Json => typeof value === "object" && value !== null && !Array.isArray(value) && !("unit" in value && "number" in value);

const namesOf = (one: Json, other: Json) => Object.keys({ ...one, ...other });

/** `theirs`, with those parts of `mine` that differ from `base`. */
export function merged<T>(base: T, mine: T, theirs: T): T {
  if (same(base, mine)) return theirs;
  if (!isGroup(base) || !isGroup(mine) || !isGroup(theirs)) return mine;
  const parts = namesOf(theirs, mine).map((name) => [name, merged(base[name], mine[name], theirs[name])]);
  return Object.fromEntries(parts.filter(([, value]) => value !== undefined)) as T;
}

export interface Difference {
  path: string;
  /** The removed lines with `−`, then the added ones with `+`. After a mere reordering, all lines. */
  lines: string[];
  /** Whether saving the edit would undo this difference. */
  isUndone: boolean;
}

const linesOf = (value: unknown): string[] => (typeof value === "string" ? value.split("\n").filter(Boolean) : [value ?? []].flat().map((one) => (typeof one === "string" && one ? one : JSON.stringify(one))));

/** What has changed from `base` to `theirs`. `kept` is the result of keeping the edit. */
export function differences(base: unknown, theirs: unknown, kept: unknown, path: string[] = []): Difference[] {
  if (same(base, theirs)) return [];
  if (isGroup(base) && isGroup(theirs)) return namesOf(base, theirs).flatMap((name) => differences(base[name], theirs[name], isGroup(kept) ? kept[name] : kept, [...path, name]));
  const [before, after, result] = [new Set(linesOf(base)), new Set(linesOf(theirs)), new Set(linesOf(kept))];
  const [removed, added] = [[...before].filter((line) => !after.has(line)), [...after].filter((line) => !before.has(line))];
  const lines = [...removed.map((line) => `− ${line}`), ...added.map((line) => `+ ${line}`)];
  // A list can keep their change beside an edit of its other items.
  const isKept = same(kept, theirs) || (Array.isArray(kept) && added.length > 0 && added.every((line) => result.has(line)) && !removed.some((line) => result.has(line)));
  return [{ path: path.join("."), lines: lines.length > 0 ? lines : linesOf(theirs), isUndone: !isKept }];
}
