/** REST calls and types for a hub's sites and their invitations. */
import { call } from "./client";
import type { Call, PageQuery } from "./endpoints";
import { writeOver } from "./revisions";
import type { Link, Page, SiteFilters } from "./types";

/** The maximum number of sites of a hub, so one request returns them all. */
export const SITES_MAX = 10_000;

export interface Site {
  name: string;
  revision: number;
  status: "connected" | "disconnected" | "invited" | "expired";
  since?: string;
  expires_at?: string;
  queued: number;
  ip_address?: string;
  clientid: string;
  server: string;
  tls: boolean;
  ca_fingerprints: string[];
  to_site: string[];
  from_site: string[];
  prefix: string;
  sync_retained: boolean;
  on_demand: boolean;
  state_topic: string;
  max_age_s?: number;
  allow_trace: boolean;
  /** The site has not reported that it uses the present topics. */
  edit_pending: boolean;
  /** The directions that await the approval of the site's operator. */
  awaits_approval: (keyof SiteFilters)[];
  /** The filters in force meanwhile. */
  in_force?: SiteFilters;
  /** The filters up to which an edit needs no approval. */
  ceiling?: SiteFilters;
  rotation_pending?: boolean;
  /** The backlog at the site, as last reported by the site. */
  backlog?: { messages: number; bytes: number; lag_ms: number; reported_at: string };
  /** The rest of that report. `alarms` has the kinds of alarms. */
  health?: { version: string; alarms: string[]; dropped: number; volume_used?: number; volume_limit?: number };
}

export interface Issued {
  token: string;
  site: Site;
}

export interface IssuedForCluster {
  token: string;
  expires_at: string;
}

/** What accepting a token grants. */
export interface Inspected extends SiteFilters {
  hub: string;
  server: string;
  tls: boolean;
  ceiling?: SiteFilters;
  allow_trace: boolean;
}

const path = (name: string) => `/sites/${encodeURIComponent(name)}`;

export const sites = {
  list: (query: PageQuery, o: Call) => call<Page<Site>>("/sites", { ...o, query }),
  one: (name: string) => call<Site>(path(name)),
  invite: (body: Record<string, unknown>, former?: Site) => (former ? writeOver<Issued>(former.revision, "POST", "/sites", body) : call<Issued>("/sites", { method: "POST", body })),
  inviteCluster: (body: Record<string, unknown>) => call<IssuedForCluster>("/cluster/invitations", { method: "POST", body }),
  edit: (site: Site, body: Record<string, unknown>) => writeOver<Site>(site.revision, "PUT", path(site.name), body),
  revoke: (site: Site) => writeOver<void>(site.revision, "DELETE", path(site.name)),
  inspect: (token: string, o: Call) => call<Inspected>("/cluster/invitation/inspect", { ...o, method: "POST", body: { token } }),
  approve: (link: string, body: Partial<SiteFilters>) => call<Link>(`/cluster/links/link/${encodeURIComponent(link)}/approve`, { method: "POST", body }),
  accept: (body: { token: string; name: string | undefined; server: string | undefined }) => call<Link>("/cluster/invitation", { method: "POST", body }),
};
