/** REST calls and types for access control: single sign-on, users, API keys, rules and the audit log. */
import { call, Refusal, unreachableOf } from "./client";
import type { Call, PageQuery } from "./endpoints";
import type { Copyable } from "./regions";
import type { LoginAnswer, Page } from "./types";

export interface User {
  username: string;
  role: string;
  description: string;
}

export interface Login {
  username: string;
  role: string;
  created_at: string;
  expires_at: string;
}

export interface ApiKey {
  name: string;
  api_key: string;
  api_secret?: string;
  desc: string;
  enable: boolean;
  expired: boolean;
  /** RFC 3339 or `infinity`. */
  expired_at: string;
  role: string;
  scopes?: string[];
}

export interface MqttUser extends Copyable {
  user_id: string;
  is_superuser: boolean;
}

/** `copied_from` refers to the cluster's rules. */
export interface NodeRules extends Copyable {
  node: string;
  no_match: string;
  cluster_revision?: number;
  files: { file: string; text: string }[];
  warnings?: string[];
}

/** A rule of the built-in database. Further fields are conditions on the client. */
export interface Rule {
  permission: string;
  action: string;
  topic: string;
  qos: number[];
  retain: boolean | string;
}

export interface RuleSet extends Copyable {
  rules: Rule[];
  warnings?: string[];
}

/** Whose rules a set holds. `scope` is `users`, `clients` or `all`, which has no name. */
export interface Owner {
  scope: string;
  name: string;
}

export interface Decision {
  result: string;
  cause: string;
  file?: string;
  line?: number;
  narrowed_by?: { file: string; line: number };
  connection?: { username?: string };
}

export interface AuditEntry {
  created_at: string;
  node: string;
  source: string;
  source_ip: string;
  http_method: string;
  operation: string;
  body?: unknown;
  http_status_code: number;
}

const MQTT_USERS = "/authentication/password_based:built_in_database/users";
const one = (list: string, name: string) => `${list}/${encodeURIComponent(name)}`;
const post = <T>(path: string, body: unknown) => call<T>(path, { method: "POST", body });
const put = (path: string, body: unknown) => call<unknown>(path, { method: "PUT", body });
const remove = (path: string) => call<void>(path, { method: "DELETE" });
const RULE_SETS = "/authorization/sources/built_in_database/rules";
const setOf = ({ scope, name }: Owner) => (scope === "all" ? `${RULE_SETS}/all` : one(`${RULE_SETS}/${scope}`, name));

export const access = {
  oidc: () => call<{ enabled: boolean; label: string }>("/login/oidc", { anonymous: true }),
  startOidc: (redirect_uri: string) =>
    call<{ url: string; state: string; code_verifier: string }>("/login/oidc/start", { method: "POST", body: { redirect_uri }, anonymous: true }),
  finishOidc: (body: { authorization_code: string; code_verifier: string; redirect_uri: string }) =>
    call<LoginAnswer>("/login/oidc", { method: "POST", body, anonymous: true }),

  users: (o: Call) => call<User[]>("/users", o),
  addUser: (user: User & { password: string }) => post("/users", user),
  changeUser: (name: string, change: Omit<User, "username">) => put(one("/users", name), change),
  deleteUser: (name: string) => remove(one("/users", name)),
  changePassword: (name: string, old_pwd: string, new_pwd: string) => post(`${one("/users", name)}/change_pwd`, { old_pwd, new_pwd }),
  logins: async (o: Call) => {
    let missing: string[] = [];
    const logins = await call<Login[]>("/logins", { ...o, onHeaders: (headers) => (missing = unreachableOf(headers)) });
    return { logins, missing };
  },
  endLogins: (username: string) => post("/logout", { username, all: true }),

  keys: (o: Call) => call<ApiKey[]>("/api_key", o),
  addKey: (key: Pick<ApiKey, "name" | "desc" | "role" | "expired_at">) => post<ApiKey>("/api_key", key),
  changeKey: (name: string, change: Partial<Pick<ApiKey, "desc" | "role" | "enable" | "expired_at">>) => put(one("/api_key", name), change),
  deleteKey: (name: string) => remove(one("/api_key", name)),

  mqttUsers: (query: PageQuery, o: Call) => call<Page<MqttUser>>(MQTT_USERS, { ...o, query }),
  addMqttUser: (user: MqttUser & { password: string }) => post(MQTT_USERS, user),
  changeMqttUser: (id: string, change: { is_superuser: boolean; password?: string }) => put(one(MQTT_USERS, id), change),
  deleteMqttUser: (id: string) => remove(one(MQTT_USERS, id)),

  rules: (o: Call = {}) => call<NodeRules[]>("/authorization/rules", o),
  /** An empty text removes the cluster's rules. */
  saveRules: (text: string, revision: number) =>
    call<unknown>("/authorization/rules", {
      headers: { "if-match": `"${revision}"` },
      ...(text.trim() === "" ? { method: "DELETE" } : { method: "PUT", body: { text } }),
    }),
  ruleSet: (owner: Owner, o: Call = {}) =>
    call<RuleSet>(setOf(owner), { ...o, query: { warnings: true } }).catch((error: unknown): RuleSet => {
      if (error instanceof Refusal && error.status === 404) return { rules: [] };
      throw error;
    }),
  /** An empty list removes the set. */
  saveRuleSet: (owner: Owner, rules: Rule[]) => (rules.length === 0 ? remove(setOf(owner)) : (owner.scope === "all" ? post : put)(setOf(owner), { rules })),
  check: (query: Record<string, string>) => call<Decision>("/authorization/check", { query }),

  audit: async (reads: boolean | undefined, o: Call) => {
    let missing: string[] = [];
    const onHeaders = (headers: Headers) => (missing = unreachableOf(headers));
    const entries = await call<AuditEntry[]>("/audit", { ...o, query: { limit: 1000, reads }, onHeaders });
    return { entries, missing };
  },
};
