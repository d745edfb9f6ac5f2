/** Form values for a link's traffic classes and bandwidth cap. The server validates them. */
import type { Link, TrafficClass } from "../api/types";

export interface ClassForm {
  name: string;
  /** One per line. */
  topics: string;
  priority: string;
  max_age: string;
  buffer_share: string;
  latest: boolean;
  live_first: boolean;
  exempt: boolean;
}

export interface BudgetForm {
  classes: ClassForm[];
  cap: { rate: string; volume: string; reset_day: string };
}

export const CLASSES_MAX = 16;

export function classForm(given: Partial<TrafficClass> = {}): ClassForm {
  const { name = "", topics = [], priority = 5, max_age = "", buffer_share = "", latest = false, live_first = false, exempt = false } = given;
  return { name, topics: topics.join("\n"), priority: String(priority), max_age, buffer_share, latest, live_first, exempt };
}

export function budgetOf({ classes = [], cap = {} }: Partial<Link>): BudgetForm {
  return { classes: classes.map(classForm), cap: { rate: cap.rate ?? "", volume: cap.volume ?? "", reset_day: String(cap.reset_day ?? "") } };
}

/** Drops empty and false fields, so that the server's defaults apply. */
function filled(fields: object): Record<string, unknown> {
  const trimmed = Object.entries(fields).map(([name, value]: [string, unknown]) => [name, typeof value === "string" ? value.trim() : value] as const);
  return Object.fromEntries(trimmed.filter(([, value]) => value !== "" && value !== false));
}

/** The JSON of `classes` and `cap`. Each is undefined if unused. */
export function budgetJson({ classes, cap }: BudgetForm) {
  const lines = (text: string) => text.split("\n").map((line) => line.trim()).filter(Boolean);
  const limits = filled(cap);
  return {
    classes: classes.length > 0 ? classes.map((one) => filled({ ...one, topics: lines(one.topics) })) : undefined,
    cap: Object.keys(limits).length > 0 ? limits : undefined,
  };
}
