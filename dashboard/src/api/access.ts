/** REST calls and types for access control: single sign-on, users, API keys, rules and the audit log. */
import { call, Refusal } from "./client";
import type { Call, PageQuery } from "./endpoints";
import type { Copyable } from "./regions";
import { writeOver } from "./revisions";
import type { LoginAnswer, Page } from "./types";

export interface User {
  username: string;
  role: string;
  description: string;
  revision?: number;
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
  revision?: number;
}

export interface MqttUser extends Copyable {
  user_id: string;
  is_superuser: boolean;
  revision?: number;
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
  revision: number;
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
const put = (path: string, revision: number | undefined, body: unknown) => writeOver<unknown>(revision, "PUT", path, body);
const remove = (path: string, revision: number | undefined) => writeOver<void>(revision, "DELETE", path);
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
  user: (name = "") => call<User>(one("/users", name)),
  changeUser: (name: string, revision: number | undefined, change: Partial<User>) => put(one("/users", name), revision, change),
  deleteUser: (user: User) => remove(one("/users", user.username), user.revision),
  changePassword: (name: string, old_pwd: string, new_pwd: string) => post(`${one("/users", name)}/change_pwd`, { old_pwd, new_pwd }),
  logins: (o: Call) => call<Login[]>("/logins", o),
  endLogins: (username: string) => post("/logout", { username, all: true }),

  keys: (o: Call) => call<ApiKey[]>("/api_key", o),
  addKey: (key: Pick<ApiKey, "name" | "desc" | "role" | "expired_at">) => post<ApiKey>("/api_key", key),
  key: (name = "") => call<ApiKey>(one("/api_key", name)),
  changeKey: (name: string, revision: number | undefined, change: Partial<ApiKey>) => put(one("/api_key", name), revision, change),
  deleteKey: (key: ApiKey) => remove(one("/api_key", key.name), key.revision),

  mqttUsers: (query: PageQuery, o: Call) => call<Page<MqttUser>>(MQTT_USERS, { ...o, query }),
  addMqttUser: (user: MqttUser & { password: string }) => post(`${MQTT_USERS}?exact=true`, user),
  mqttUser: (id = "") => call<MqttUser>(one(MQTT_USERS, id)),
  changeMqttUser: (id: string, revision: number | undefined, change: { is_superuser: boolean | undefined; password: string | undefined }) => put(one(MQTT_USERS, id), revision, change),
  deleteMqttUser: (user: MqttUser) => remove(one(MQTT_USERS, user.user_id), user.revision),

  rules: (o: Call = {}) => call<NodeRules[]>("/authorization/rules", o),
  /** An empty text removes the cluster's rules. */
  saveRules: (text: string, revision: number) =>
    text.trim() === "" ? remove("/authorization/rules", revision).then(() => []) : writeOver<NodeRules[]>(revision, "PUT", "/authorization/rules", { text }),
  ruleSet: (owner: Owner, o: Call = {}) =>
    call<RuleSet>(setOf(owner), { ...o, query: { warnings: true } }).catch((error: unknown): RuleSet => {
      if (error instanceof Refusal && error.status === 404) return { rules: [], revision: 0 };
      throw error;
    }),
  /** An empty list removes the set. */
  saveRuleSet: (owner: Owner, revision: number, rules: Rule[]) =>
    rules.length === 0 ? remove(setOf(owner), revision) : writeOver<void>(revision, owner.scope === "all" ? "POST" : "PUT", setOf(owner), { rules }, { exact: true }),
  check: (query: Record<string, string>, o: Call) => call<Decision>("/authorization/check", { ...o, query }),

  audit: (reads: boolean | undefined, o: Call) => call<AuditEntry[]>("/audit", { ...o, query: { limit: 1000, reads } }),
};
