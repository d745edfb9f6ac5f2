/** REST calls and types for bans, listeners, join tokens and the cluster secret. */
import { same } from "../model/merge";
import { call } from "./client";
import type { Call, PageQuery } from "./endpoints";
import type { Copyable } from "./regions";
import { requireAsShown } from "./revisions";
import type { Page } from "./types";

export interface Ban extends Copyable {
  as: string;
  who: string;
  by: string;
  reason: string;
  /** RFC 3339 or `infinity`. */
  until: string;
}

export interface NodeListener {
  node: string;
  bind: string;
  status: { current_connections: number };
  limits: Record<string, string>;
  revoked_certificates?: number;
}

export interface SecretState {
  replacing: boolean;
  waiting_for: string[];
  secret?: string;
}

const TOKENS = "/cluster/join_token";

export const limits = {
  bans: (query: PageQuery, o: Call) => call<Page<Ban>>("/banned", { ...o, query }),
  addBan: (body: { as: string; who: string; reason: string; until: number | string }) => call<Ban>("/banned", { method: "POST", body, query: { exact: true } }),
  async deleteBan(ban: Ban): Promise<void> {
    const { data } = await call<Page<Ban>>("/banned", { query: { [ban.as.includes("_") ? "like_who" : ban.as]: ban.who, limit: 1000 } });
    requireAsShown(data.some((one) => same(one, ban)));
    await call(`/banned/${ban.as}/${encodeURIComponent(ban.who)}`, { method: "DELETE" });
  },

  listeners: (o: Call) => call<{ id: string; node_status: NodeListener[] }[]>("/listeners", o),

  tokens: (o: Call) => call<{ id: string; expires_at: string }[]>(TOKENS, o),
  addToken: () => call<{ token: string }>(TOKENS, { method: "POST", body: {} }),
  revokeToken: (id: string) => call<void>(`${TOKENS}/${id}`, { method: "DELETE" }),
  revokeAll: () => call<void>(TOKENS, { method: "DELETE" }),
  secret: (o: Call) => call<SecretState>("/cluster/secret", o),
  replaceSecret: () => call<SecretState>("/cluster/secret", { method: "POST", body: {} }),
};
