/** Writes that name the revision which their author has seen. */
import { call, Refusal } from "./client";

/** Revision 0 stands for something that did not exist. */
export const ifMatch = (revision = 0) => ({ "if-match": `"${revision}"` });

export const writeOver = <T>(revision: number | undefined, method: "PUT" | "POST" | "DELETE", path: string, body?: unknown, query = {}) =>
  call<T>(path, { method, body, query, headers: ifMatch(revision) });

/** Whether a write was refused because of a change that its author has not seen. */
export const isOutdated = (error: unknown): boolean => error instanceof Refusal && error.status === 412;

/** For something without a revision: fails like an outdated write, unless a new read has found it as its question showed it. */
export function requireAsShown(isAsShown: boolean): void {
  if (!isAsShown) throw new Refusal(412, "PRECONDITION_FAILED", "");
}
