/** Shortens the list of what uses a node's memory or disk. */
import type { UsagePart } from "../api/types";

/** Maximum number of parts listed; the rest are only counted and summed. */
const PARTS_MAX = 10;

/** Splits `parts`, which the server sorts largest first. Empty parts are left out. */
export function largest(all: readonly UsagePart[]): { shown: UsagePart[]; more: number; moreBytes: number } {
  const parts = all.filter((part) => part.bytes > 0);
  const rest = parts.slice(PARTS_MAX);
  return { shown: parts.slice(0, PARTS_MAX), more: rest.length, moreBytes: rest.reduce((sum, part) => sum + part.bytes, 0) };
}
