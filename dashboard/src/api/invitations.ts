/** REST calls for the invitations that this cluster has issued to other clusters. */
import { call } from "./client";
import type { Call } from "./endpoints";
import { writeOver } from "./revisions";
import { SITES_MAX, type IssuedForCluster } from "./sites";
import type { Page } from "./types";

export interface ClusterInvitation {
  name: string;
  revision: number;
  status: "invited" | "expired" | "incomplete" | "accepted";
  expires_at?: string;
  topics: string[];
  topics_back: string[];
}

const ALL = "/cluster/invitations";
const one = (name: string) => `${ALL}/${encodeURIComponent(name)}`;

export const invitations = {
  list: (o: Call) => call<Page<ClusterInvitation>>(ALL, { ...o, query: { limit: SITES_MAX } }),
  renew: ({ name, revision }: ClusterInvitation, valid_s: number) => writeOver<IssuedForCluster>(revision, "POST", `${one(name)}/renew`, { valid_s }),
  withdraw: ({ name, revision }: ClusterInvitation) => writeOver<void>(revision, "DELETE", one(name)),
};
