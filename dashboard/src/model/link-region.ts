/** The `region` block of a cluster link as form values, and as JSON. */
import type { Region } from "../api/regions";

export interface RegionForm {
  /** The lines of the text field, which may be empty. */
  prefixes: string[];
  /** Stands for the empty prefix. */
  allClients: boolean;
  loginsFrom: string;
}

export function regionOf(region: Region | undefined): RegionForm {
  const clients = Array.isArray(region?.clients) ? region.clients.map(String) : [];
  return { prefixes: clients.filter((prefix) => prefix !== ""), allClients: clients.includes(""), loginsFrom: String(region?.logins_from ?? "") };
}

/** Undefined if nothing is set. Stored prefixes are not trimmed, because both halves of the link must keep equal ones. */
export function regionJson(form: RegionForm, stored?: Region): Region | undefined {
  const prefixes = form.prefixes.map((line) => (stored?.clients?.includes(line) ? line : line.trim())).filter((prefix) => prefix !== "");
  const [clients, source] = [form.allClients ? ["", ...prefixes] : prefixes, form.loginsFrom.trim()];
  if (clients.length === 0 && source === "") return undefined;
  return { ...(clients.length > 0 ? { clients } : {}), ...(source ? { logins_from: source } : {}) };
}
