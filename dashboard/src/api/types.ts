/**
 * Bodies of the REST API as the dashboard reads them (docs/openapi.json).
 * Fields that not every server version sends are optional: a missing one is shown as "–".
 */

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
  /** Words of `?style=emqx`: the state of the forwarding pool only. */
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

/** The connection of an MQTT link, and what the remote allows. */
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

/** The comparison of retained messages that is under way, or else the last one. */
export interface RetainedSync {
  state: string;
  received: number;
  repaired: number;
}

/** the configuration, and the status of R-5 beside it. */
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
  compression?: string;
  classes?: TrafficClass[];
  cap?: { rate?: string; volume?: string; reset_day?: number };
  mqtt?: Record<string, unknown>;
  session?: LinkSession;
  retained_sync?: RetainedSync;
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
  /** Learnt from the remote. */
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
  /** Of these, what nobody at the remote wanted any more. */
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
  /** Append to acknowledgement, in microseconds. */
  latency_us?: Latency;
  /** The same of the last 10 s only. */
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
  /** Absent if the backlog does not shrink. */
  drain_s?: number;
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
  /** Who at the remote wants it. */
  actors: string[];
  stale: boolean;
}

export interface SentRoute {
  /** What the remote is told. */
  topic: string;
  /** The subscription here that it comes from. */
  subscription: string;
  nodes: string[];
}

/** Both lists have the same page and limit. */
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
  /** Machine word; `message` has sentence, detail and, at its end, the advice. */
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
  /** `status` and `reason` are those of an enabled link that is not running. */
  links: { name: string; forwarded: boolean; matching: string[]; wanted: string[]; because: string; class?: Pick<TrafficClass, "name" | "priority">; status?: string; reason?: Reason }[];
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
  term?: number;
  applied?: number;
  quorum?: boolean;
  failures_tolerated?: number;
  settled?: boolean;
  /** One listener of each member, as HOST:PORT. */
  mqtt_addresses?: { tcp: string[]; tls: string[] };
}

export interface NodeInfo {
  node: string;
  id?: number;
  node_status: string;
  role?: string;
  term?: number;
  applied?: number;
  lag?: number;
  connections?: number;
  /** Bytes, or text as EMQX writes it. */
  memory_used?: number | string;
  memory_total?: number | string;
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
  recv_msg?: number;
  send_msg?: number;
  recv_oct?: number;
  send_oct?: number;
  mqueue_dropped?: number;
  reconnects?: number;
  is_link?: boolean;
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
}

export interface Route {
  topic: string;
  nodes: string[];
  /** Shared subscriptions of this filter. */
  groups?: { group: string; nodes: { node: string; members: number }[] }[];
}

/** A page ends with a cursor, to be handed back for the next one. */
export interface Page<T> {
  data: T[];
  meta: {
    limit: number;
    hasnext: boolean;
    cursor?: string;
    /** Nodes that did not answer; the page is partial then. */
    unreachable?: string[];
  };
}

export interface LoginAnswer {
  token: string;
  username?: string;
  password_generated?: boolean;
  role?: string;
  version?: string;
}

export interface History {
  step_ms: number;
  times: number[];
  series: Record<string, (number | null)[]>;
  unreachable: string[];
}

/** The persistent sessions of the node called `home`; `server` serves them now. */
export interface Home {
  home: string;
  server: string | null;
  state: string;
  advice: string | null;
  copies: { node: string; zone: string | null; in_sync: boolean; progress: number; problem: string | null }[];
}

export interface Homes {
  /** Wanted of each home. */
  copies: number;
  homes: Home[];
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
  /** Base64; shorter than `payload_bytes` when it was cut. */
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
