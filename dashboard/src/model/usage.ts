/** Shortens the list of what uses a node's memory or disk. */
import type { UsagePart } from "../api/types";

/** Maximum number of parts listed; the rest are only counted and summed. */
const PARTS_MAX = 10;

/** Splits `parts`, which the server sorts largest first. */
export function largest(parts: readonly UsagePart[]): { shown: UsagePart[]; more: number; moreBytes: number } {
  const rest = parts.slice(PARTS_MAX);
  return { shown: parts.slice(0, PARTS_MAX), more: rest.length, moreBytes: rest.reduce((sum, part) => sum + part.bytes, 0) };
}
