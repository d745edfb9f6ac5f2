/** The general REST calls of the dashboard (docs/openapi.json). Link names are percent-encoded. */
import { call, Refusal } from "./client";
import { departureIn } from "./regions";
import { ifMatch, writeOver } from "./revisions";
import type {
  About,
  Alarm,
  Certificate,
  Client,
  ClusterInfo,
  Explain,
  History,
  Homes,
  Link,
  LinkEvent,
  StuckList,
  StuckMessages,
  LinkRoutes,
  LoginAnswer,
  MetricsReport,
  NodeInfo,
  NodeNumbers,
  NodeUsage,
  Page,
  Retained,
  Route,
  Subscription,
  TestReport,
} from "./types";

const link = (name: string) => `/cluster/links/link/${encodeURIComponent(name)}`;
const retained = (topic: string) => `/retainer/message/${encodeURIComponent(topic)}`;

export interface PageQuery {
  limit: number;
  cursor?: string | undefined;
  [filter: string]: string | number | boolean | undefined;
}

export type Call = { signal?: AbortSignal };

export const BUNDLE_PATH = "/support_bundle";

export const api = {
  login: (username: string, password: string) =>
    call<LoginAnswer>("/login", { method: "POST", body: { username, password }, anonymous: true }),
  logout: (username: string) => call<void>("/logout", { method: "POST", body: { username }, outlastsVisit: true }),

  cluster: (o: Call = {}) => call<ClusterInfo>("/cluster", o),
  status: (o: Call) => call<{ isolation?: string }>("/status", o),
  nodes: (o: Call = {}) => call<NodeInfo[]>("/nodes", o),
  stats: (o: Call = {}) => call<NodeNumbers[]>("/stats", o),
  history: (query: { minutes: number; link?: string; node?: string }, o: Call = {}) => call<History>("/metrics/history", { ...o, query }),
  homes: (o: Call = {}) => call<Homes>("/cluster/homes", o),
  rebalance: () => call<unknown>("/cluster/rebalance", { method: "POST", body: {} }),
  usage: (o: Call = {}) => call<Page<NodeUsage>>("/cluster/usage", o),
  about: (o: Call = {}) => call<About>("/about", o),
  certificates: (o: Call = {}) => call<Page<Certificate>>("/certificates", o),
  pastAlarms: (o: Call = {}) => call<Alarm[]>("/alarms", { ...o, query: { activated: false } }),
  clearPastAlarms: () => call<void>("/alarms", { method: "DELETE" }),
  alarms: (o: Call = {}) => call<Alarm[]>("/alarms", { ...o, query: { activated: true } }),

  // `style=emqx` reports the forwarding pool and route replication separately. model/status.ts derives the combined
  // status from these two; the reverse is not possible.
  links: (o: Call = {}) => call<Link[]>("/cluster/links", { ...o, query: { style: "emqx", short: true } }),
  link: (name: string, o: Call = {}) => call<Link>(link(name), o),
  createLink: (body: unknown) => call<Link>("/cluster/links", { method: "POST", body, query: { style: "emqx" } }),
  updateLink: (name: string, body: unknown, revision: number | undefined) => call<Link>(link(name), { method: "PUT", query: { errors: "all" }, body, headers: ifMatch(revision) }),
  deleteLink: (name: string, revision: number | undefined) => writeOver<void>(revision, "DELETE", link(name)),
  pauseLink: (name: string, paused: boolean) =>
    call<Link>(`${link(name)}/${paused ? "pause" : "resume"}`, { method: "POST" }),
  linkMetrics: (name: string, o: Call = {}) => call<MetricsReport>(`${link(name)}/metrics`, o),
  resetLinkMetrics: (name: string) => call<void>(`${link(name)}/metrics/reset`, { method: "PUT" }),
  linkEvents: (name: string, o: Call = {}) => call<LinkEvent[]>(`${link(name)}/events`, o),
  stuck: (name: string, payloads: boolean, o: Call = {}) => call<StuckList>(`${link(name)}/stuck`, { ...o, query: { payloads } }),
  discardStuck: (name: string, { id, messages, last }: StuckMessages) => call<unknown>(`${link(name)}/stuck/${id}`, { method: "DELETE", query: { limit: messages, through: last } }),
  linkRoutes: (name: string, query: { page: number; limit: number; filter?: string | undefined }, o: Call = {}) =>
    call<LinkRoutes>(`${link(name)}/routes`, { ...o, query }),
  testLink: (body: unknown, o: Call = {}) =>
    call<TestReport>("/cluster/links/test", { ...o, method: "POST", body }),
  explain: (topic: string, o: Call = {}) => call<Explain>("/cluster/links/explain", { ...o, query: { topic } }),

  clients: (query: PageQuery, o: Call = {}) => call<Page<Client>>("/clients", { ...o, query }),
  departure: (id: string, o: Call = {}) =>
    call<Client>(`/clients/${encodeURIComponent(id)}`, o).then(
      (client) => client.departed,
      (error: unknown) => (error instanceof Refusal ? departureIn(error.message, id) : undefined),
    ),
  kickClient: (id: string) => call<void>(`/clients/${encodeURIComponent(id)}`, { method: "DELETE" }),
  subscriptions: (query: PageQuery, o: Call = {}) => call<Page<Subscription>>("/subscriptions", { ...o, query }),
  routes: (query: PageQuery, o: Call = {}) => call<Page<Route>>("/routes", { ...o, query }),

  retained: (query: PageQuery, o: Call = {}) => call<Page<Retained>>("/retainer/messages", { ...o, query }),
  retainedMessage: (topic: string, o: Call = {}) => call<Retained>(retained(topic), o),
  deleteRetained: (topic: string) => call<void>(retained(topic), { method: "DELETE" }),
  publish: (body: { topic: string; payload: string; qos: number; retain: boolean }) =>
    call<{ reason_code?: number }>("/console/publish", { method: "POST", body }),
};
