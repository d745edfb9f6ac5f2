/** REST calls for the invitations that this cluster has issued to other clusters. */
import { call } from "./client";
import type { Call } from "./endpoints";
import { SITES_MAX, type IssuedForCluster } from "./sites";
import type { Page } from "./types";

export interface ClusterInvitation {
  name: string;
  status: "invited" | "expired" | "incomplete" | "accepted";
  expires_at?: string;
  topics: string[];
  topics_back: string[];
}

const ALL = "/cluster/invitations";
const one = (name: string) => `${ALL}/${encodeURIComponent(name)}`;

export const invitations = {
  list: (o: Call) => call<Page<ClusterInvitation>>(ALL, { ...o, query: { limit: SITES_MAX } }),
  renew: (name: string, valid_s: number) => call<IssuedForCluster>(`${one(name)}/renew`, { method: "POST", body: { valid_s } }),
  withdraw: (name: string) => call<void>(one(name), { method: "DELETE" }),
};
