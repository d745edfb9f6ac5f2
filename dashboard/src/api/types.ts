/** The parts of REST responses that the dashboard reads (docs/openapi.json). */
import type { Departure, Region, RegionStatus } from "./regions";

export interface Reason {
  code: string;
  message: string;
  advice?: string;
}

export type PoolWord = "connected" | "connecting" | "disconnected" | "inconsistent";
export type ReplicationWord =
  | "online"
  | "connecting"
  | "handshaking"
  | "bootstrapping"
  | "rejected"
  | "disconnected"
  | "disabled"
  | "inconsistent";

export interface NodeStatus {
  node: string;
  /** The state of the forwarding pool only, as returned with `?style=emqx`. */
  status: string;
  replication_status?: string;
  reason?: Reason;
  since?: string;
}

export interface SslJson {
  enable?: boolean;
  verify?: string;
  server_name_indication?: string;
  certfile?: string;
  keyfile?: string;
  cacertfile?: string;
  alpn?: string[];
  [other: string]: unknown;
}

/** The connection of an MQTT link, and the limits of the remote broker. */
export interface LinkSession {
  node: string;
  version: string;
  loop_prevention: string;
  subscriptions: number;
  maximum_qos: number;
  maximum_packet_size?: number | null;
  retain_available: boolean;
  session_expiry_s?: number | null;
}

/** Progress of the running sync of retained messages, or else the result of the last one. */
export interface RetainedSync {
  state: string;
  received: number;
  repaired: number;
}

/** A link's configuration together with its status. */
/** Filters for each direction between a hub and a site. */
export interface SiteFilters {
  to_site: string[];
  from_site: string[];
}

export interface Link {
  name: string;
  enable: boolean;
  server: string;
  clientid?: string;
  username?: string;
  password?: string;
  topics: string[];
  protocol?: string;
  send?: string[];
  local_prefix?: string;
  remote_prefix?: string;
  retained?: string;
  transit?: boolean;
  allow_trace?: boolean;
  compression?: string;
  classes?: TrafficClass[];
  cap?: { rate?: string; volume?: string; reset_day?: number };
  mqtt?: Record<string, unknown> & { ceiling?: SiteFilters };
  /** At a site: what the hub asks for beyond the ceiling. */
  pending_edit?: SiteFilters;
  session?: LinkSession;
  retained_sync?: RetainedSync;
  region?: Region;
  region_status?: RegionStatus;
  ssl?: SslJson;
  pool_size?: number;
  retry_interval?: string | number;
  max_inflight?: number;
  tcp_opts?: Record<string, unknown>;
  resource_opts?: Record<string, unknown>;
  buffer?: Record<string, unknown>;
  inbound?: Record<string, unknown>;
  paused?: boolean;
  revision?: number;
  status?: string;
  replication_status?: string;
  reason?: Reason;
  since?: string;
  node_status?: NodeStatus[];
  /** Number of routes learnt from the remote. */
  routes?: number;
  warnings?: { code: string; message: string; advice?: string }[];
  [other: string]: unknown;
}

export interface Latency {
  p50: number;
  p95: number;
  p99: number;
  count?: number;
}

export interface Forwarding {
  matched: number;
  success: number;
  /** The part of `success` that no longer had a subscriber at the remote. */
  unwanted?: number;
  failed: number;
  dropped: number;
  retried: number;
  queuing: number;
  inflight: number;
  rate: number;
  rate_last5m: number;
  rate_max: number;
  dropped_expired?: number;
  dropped_queue_full?: number;
  dropped_other?: number;
  late_reply?: number;
  bytes?: number;
  /** Time from sending to the remote's acknowledgement, in microseconds. */
  latency_us?: Latency;
  /** Like `latency_us`, but for the last 10 s only. */
  latency_recent_us?: Latency;
}

export interface Inbound {
  received: number;
  delivered: number;
  filtered: number;
  rejected: number;
  duplicates: number;
  looped?: number;
  retained_synced?: number;
  bytes: number;
}

export interface LinkMetrics {
  router: { routes: number };
  forwarding: Forwarding;
  line?: { sent: number; received: number; sent_uncompressed: number; received_uncompressed: number; compression_ratio?: number };
  replication?: {
    sent_adds: number;
    sent_deletes: number;
    batches: number;
    bootstraps: number;
    last_bootstrap_ms: number;
    pending: number;
  };
  inbound?: Inbound;
  buffer?: BufferMetrics;
  classes?: ClassMetrics[];
  volume?: { limit: number; used: number; resets_at_ms: number };
}

export interface BufferMetrics {
  messages: number;
  bytes: number;
  disk_bytes: number;
  oldest_at_ms?: number;
  lag_ms?: number;
  /** Estimated seconds until the buffer is empty. Absent if the backlog is not shrinking. */
  drain_s?: number;
  memory_bytes?: number;
  /** The configured size, or less if the disk or memory allows less. */
  limit_bytes?: number;
  /** Estimated seconds until the first node reaches its limit. Absent if the buffer is not growing. */
  full_in_s?: number;
}

export interface UsagePart {
  kind: string;
  link?: string;
  bytes: number;
}

export interface NodeUsage {
  node: string;
  memory: { used_bytes: number; limit_bytes?: number; high: boolean; parts: UsagePart[] };
  disk: { used_bytes: number; capacity_bytes?: number; free_bytes?: number; reserve_bytes: number; at_reserve: boolean; parts: UsagePart[] };
}

export interface TrafficClass {
  name: string;
  topics: string[];
  priority: number;
  max_age?: string;
  buffer_share?: string;
  latest?: boolean;
  live_first?: boolean;
  exempt?: boolean;
}

export interface ClassMetrics {
  name: string;
  priority: number;
  buffer: BufferMetrics;
  sent: number;
  dropped_expired: number;
  dropped_queue_full: number;
  dropped_replaced: number;
  line_bytes: number;
  compression_ratio?: number;
}

export interface MetricsReport {
  metrics: LinkMetrics;
  node_metrics: { node: string; metrics: LinkMetrics; reason?: Reason }[];
}

export interface StuckMessages {
  /** Identifies the newest of the messages. */
  last: string;
  id: string;
  node: string;
  clientid: string;
  topic: string;
  payload: string;
  messages: number;
  since: string;
  reason: string;
  message: string;
}

export interface StuckList {
  data: StuckMessages[];
  total: number;
}

export interface LinkEvent {
  node?: string;
  at: string;
  part: string;
  who: string;
  state: string;
  reason?: string | null;
  message?: string | null;
  advice?: string | null;
}

export interface LearntRoute {
  topic: string;
  id: string;
  /** The remote's replication actors that announced this route. */
  actors: string[];
  stale: boolean;
}

export interface SentRoute {
  /** The topic filter announced to the remote. */
  topic: string;
  /** The local subscription from which the route is derived. */
  subscription: string;
  nodes: string[];
}

/** One page of a link's routes. The same page number and limit apply to `learnt` and `sent`. */
export interface LinkRoutes {
  learnt: LearntRoute[];
  sent: SentRoute[];
  held_since?: string;
  meta: { page: number; limit: number; learnt_count: number; hasnext: boolean };
}

/** POST /cluster/links/test. */
export interface TestReport {
  ok: boolean;
  /** The last step that was tried. */
  reached?: string;
  steps: { step: string; ok: boolean; took_ms?: number }[];
  connack?: Record<string, unknown>;
  /** Reason code of the failure. `message` holds the description, the detail and, at its end, the advice. */
  reason?: string;
  message?: string;
  advice?: string;
  warnings?: { code: string; message: string }[];
}

/** GET /cluster/links/explain?topic=T. */
export interface Explain {
  topic: string;
  /** Filters with subscribers in this cluster. */
  local: string[];
  /** `status` and `reason` are set only for an enabled link that is not running. */
  links: (Crossing & { matching: string[]; wanted: string[]; class?: Pick<TrafficClass, "name" | "priority">; status?: string; reason?: Reason })[];
  sites?: Crossing[];
}

/** Whether a topic crosses to a remote or site, and from it. */
export interface Crossing {
  name: string;
  forwarded: boolean;
  because: string;
  incoming?: { received: boolean; because: string };
}

/** GET /stats and /metrics: one row per node. */
export interface NodeNumbers {
  node?: string;
  reachable: boolean;
  [name: string]: number | string | boolean | undefined;
}

export interface ClusterInfo {
  name: string;
  self: string;
  nodes: string[];
  leader?: string | null;
  quorum?: boolean;
  failures_tolerated?: number;
  settled?: boolean;
  /** One listener of each member, as HOST:PORT. */
  mqtt_addresses: { tcp: string[]; tls: string[] };
}

export interface NodeInfo {
  node: string;
  id?: number;
  node_status: string;
  role?: string;
  applied?: number;
  connections?: number;
  /** Bytes. */
  memory_used?: number;
  /** Milliseconds. */
  uptime?: number;
  version?: string;
  commit?: string;
  cluster_addr?: string;
  api_addr?: string;
  reason?: Reason;
}

export interface Alarm {
  name: string;
  node?: string;
  message?: string;
  details?: Record<string, unknown>;
  duration?: number;
  activate_at?: string;
  deactivate_at?: string;
}

export interface Client {
  clientid: string;
  username?: string | null;
  node?: string;
  via?: string;
  connected?: boolean;
  ip_address?: string;
  port?: number;
  proto_ver?: number;
  keepalive?: number;
  connected_at?: string;
  subscriptions_cnt?: number;
  clean_start?: boolean;
  expiry_interval?: number;
  listener?: string;
  mqueue_len?: number;
  spilled_cnt?: number;
  inflight_cnt?: number;
  inflight_max?: number;
  inflight_limited_by?: "max_inflight" | "receive_maximum" | "session_memory_bytes";
  recv_msg: number;
  send_msg: number;
  recv_oct: number;
  send_oct: number;
  mqueue_dropped: number;
  reconnects: number;
  is_link: boolean;
  departed?: Departure;
  congestion?: "slow" | "full";
  denied?: { action: string; topic: string; reason: string; count: number; at: string }[];
}

export interface Subscription {
  clientid: string;
  topic: string;
  qos?: number;
  node?: string;
  nl?: number;
  rap?: number;
  subid?: number;
  /** Set while the access rules deny the subscription. */
  suspended?: boolean;
  restored?: boolean;
}

export interface Route {
  topic: string;
  nodes: string[];
  /** Shared subscriptions of this filter. */
  groups?: { group: string; nodes: { node: string; members: number }[] }[];
}

/** One page of a list. Pass `meta.cursor` to get the next page. */
export interface Page<T> {
  data: T[];
  meta: {
    limit: number;
    hasnext: boolean;
    cursor?: string;
    /** Nodes that did not respond, so their rows are missing from the page. */
    unreachable?: string[];
  };
}

export interface LoginAnswer {
  token: string;
  username: string;
  password_generated: boolean;
  role: string;
  version: string;
}

export interface History {
  step_ms: number;
  times: number[];
  series: Record<string, (number | null)[]>;
  /** The times without values because a node's sample is missing. */
  incomplete: number[];
}

/** The persistent sessions of the node named `home`. `server` is their current primary. */
export interface Home {
  home: string;
  name: string;
  sessions: number;
  moving_to: string | null;
  server: string | null;
  state: string;
  advice: string | null;
  copies: { node: string; zone: string | null; in_sync: boolean; progress: number; problem: string | null }[];
}

export interface Homes {
  /** The configured number of copies of each home. */
  copies: number;
  homes: Home[];
  balance: boolean;
  balancing: { state: "idle" | "uneven" | "waiting" | "moving"; moves: unknown[] };
  nodes: { node: string; homes: number; sessions: number; mirrors: number; failures: number; probation_s: number | null }[];
}

export interface Retained {
  topic: string;
  qos: number;
  publish_at: string;
  from_clientid: string;
  expiry_at?: string;
  payload_bytes: number;
  /** Base64. */
  payload?: string;
}

export interface ConsoleMessage {
  at: string;
  topic: string;
  retained: boolean;
  /** Base64. Decodes to fewer than `payload_bytes` bytes if the payload was truncated. */
  payload: string;
  payload_bytes: number;
}

export interface Certificate {
  node: string;
  usage: string;
  source: string;
  subject?: string;
  expires_at?: string;
  problem?: string;
}

export interface About {
  version: string;
  license: string;
  listeners: Record<string, string>;
}
