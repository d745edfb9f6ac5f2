/**
 * The link form (U-3, U-4) as plain values, and its conversion to and from the REST JSON. A PUT replaces the
 * whole link, so all settings that the user has not changed are copied as they are stored.
 */
import type { Link } from "../api/types";
import type { Key } from "../i18n";
import { budgetJson, budgetOf, type BudgetForm } from "./link-budget";
import { regionJson, regionOf, type RegionForm } from "./link-region";
import { isSink, repeatedHeader, sinkJson, sinkOf } from "./link-sink";
import { merged } from "./merge";
import type { Complaint } from "./refusal";
import {
  joinQuantity,
  parseDuration,
  parseSize,
  splitDuration,
  splitSize,
  type DurationUnit,
  type Quantity,
  type SizeUnit,
} from "./units";

export type Duration = Quantity<DurationUnit>;
export type Size = Quantity<SizeUnit>;
/** An optional boolean; the empty string means the system default. */
export type Choice = "" | "true" | "false";

export interface LinkForm extends BudgetForm {
  name: string;
  enable: boolean;
  server: string;
  clientid: string;
  username: string;
  password: string;
  topics: string[];
  protocol: string;
  send: string[];
  /** Whether a cluster link has `send`. An empty list lets nothing leave. */
  limitsSend: boolean;
  localPrefix: string;
  remotePrefix: string;
  retained: string;
  transit: boolean;
  allowTrace: boolean;
  compression: string;
  sink: Record<string, string>;
  mqtt: { version: string; bridge: boolean; retain: boolean; keepalive: Duration; sessionExpiry: Duration; maxSubscriptions: string; websocketPath: string; stateTopic: string };
  ssl: {
    enable: boolean;
    verify: boolean;
    sni: string;
    alpn: string;
    certfile: string;
    keyfile: string;
    cacertfile: string;
  };
  poolSize: string;
  retryInterval: Duration;
  maxInflight: string;
  startTimeout: Duration;
  /** `null` means infinity. */
  requestTtl: Duration | null;
  healthCheckInterval: Duration;
  maxBufferBytes: Size;
  dispatchStrategy: string;
  bufferMode: string;
  overflow: string;
  tcp: { nodelay: Choice; keepalive: Choice; sndbuf: Size; recbuf: Size };
  inbound: { clientidPrefix: string; username: string; certCn: string };
  region: RegionForm;
}

/** The server returns this in place of a stored secret, and keeps the secret if it is sent back. */
export const MASK = "******";

const NO_SIZE: Size = { number: "", unit: "KB" };

export function emptyForm(): LinkForm {
  return {
    name: "",
    enable: true,
    server: "",
    clientid: "",
    username: "",
    password: "",
    topics: [],
    ...crossingOf({}),
    ...budgetOf({}),
    ssl: { enable: false, verify: true, sni: "", alpn: "", certfile: "", keyfile: "", cacertfile: "" },
    poolSize: "8",
    retryInterval: { number: "15", unit: "s" },
    maxInflight: "32",
    startTimeout: { number: "5", unit: "s" },
    requestTtl: null,
    healthCheckInterval: { number: "15", unit: "s" },
    maxBufferBytes: { number: "", unit: "GB" },
    dispatchStrategy: "per_clientid",
    bufferMode: "disk",
    overflow: "drop_oldest",
    tcp: { nodelay: "", keepalive: "", sndbuf: NO_SIZE, recbuf: NO_SIZE },
    inbound: { clientidPrefix: "", username: "", certCn: "" },
    region: regionOf(undefined),
  };
}

const text = (value: unknown, otherwise = ""): string =>
  typeof value === "string" ? value : typeof value === "number" ? String(value) : otherwise;
const choice = (value: unknown): Choice =>
  value === true || value === "true" ? "true" : value === false || value === "false" ? "false" : "";

const texts = (value: unknown): string[] => (Array.isArray(value) ? value.map(String) : []);

function crossingOf(link: Partial<Link>): Pick<LinkForm, "protocol" | "send" | "limitsSend" | "localPrefix" | "remotePrefix" | "retained" | "transit" | "allowTrace" | "compression" | "sink" | "mqtt"> {
  const mqtt = link.mqtt ?? {};
  return {
    protocol: text(link.protocol, "link"),
    send: texts(link.send),
    limitsSend: Array.isArray(link.send),
    localPrefix: text(link.local_prefix),
    remotePrefix: text(link.remote_prefix),
    retained: text(link.retained, "follow"),
    transit: link.transit === true,
    allowTrace: link.allow_trace === true,
    compression: text(link.compression, "auto"),
    sink: sinkOf(link),
    mqtt: {
      version: text(mqtt["version"], "auto"),
      bridge: mqtt["bridge"] !== false,
      retain: mqtt["retain"] !== false,
      keepalive: splitDuration(mqtt["keepalive"]) ?? { number: "30", unit: "s" },
      sessionExpiry: splitDuration(mqtt["session_expiry"]) ?? { number: "30", unit: "d" },
      maxSubscriptions: text(mqtt["max_subscriptions"], "100"),
      websocketPath: text(mqtt["websocket_path"]),
      stateTopic: text(mqtt["state_topic"]),
    },
  };
}

export const hasSend = (form: LinkForm): boolean => form.protocol !== "link" || form.limitsSend;

const isTlsServer = (server: string): boolean => server.split(",").some((address) => /^mqtts:\/\/|:8883$/.test(address.trim()));

/** The change for a newly typed server. A URL decides on TLS, and port 8883 turns it on for a new link. */
export function withServer(form: LinkForm, server: string, isNew: boolean): Pick<LinkForm, "server" | "ssl"> {
  const turnsOn = isNew && isTlsServer(server) && !isTlsServer(form.server);
  const enable = form.protocol === "http" ? server.trim().startsWith("https") : form.ssl.enable || turnsOn;
  return { server, ssl: { ...form.ssl, enable } };
}

/** Whether a link uses TLS. Pasted settings may leave that to the server's default. */
function usesTls({ ssl = {}, server, protocol }: Link): boolean {
  const hasSetting = Boolean(ssl.cacertfile || ssl.certfile || ssl.keyfile || ssl.alpn?.length || (ssl.server_name_indication && ssl.server_name_indication !== "disable"));
  return ssl.enable ?? (protocol === "http" ? server.startsWith("https") : hasSetting || isTlsServer(server));
}

export function toForm(link: Link): LinkForm {
  const blank = emptyForm();
  const resource = link.resource_opts ?? {};
  const buffer = link.buffer ?? {};
  const tcp = link.tcp_opts ?? {};
  const inbound = link.inbound ?? {};
  const ssl = link.ssl ?? {};
  return {
    name: link.name,
    enable: link.enable,
    server: link.server,
    clientid: text(link.clientid),
    username: text(link.username),
    password: text(link.password),
    topics: [...link.topics],
    ...crossingOf(link),
    ...budgetOf(link),
    ssl: {
      enable: usesTls(link),
      // For a link without TLS, preselect verification, so that enabling TLS is safe by default.
      verify: usesTls(link) ? ssl.verify !== "verify_none" : true,
      sni: text(ssl.server_name_indication),
      alpn: texts(ssl.alpn).join(", "),
      certfile: text(ssl.certfile),
      keyfile: text(ssl.keyfile),
      cacertfile: text(ssl.cacertfile),
    },
    poolSize: text(link.pool_size, blank.poolSize),
    retryInterval: splitDuration(link.retry_interval) ?? blank.retryInterval,
    maxInflight: text(link.max_inflight, blank.maxInflight),
    startTimeout: splitDuration(resource["start_timeout"]) ?? blank.startTimeout,
    requestTtl: splitDuration(resource["request_ttl"] ?? buffer["max_age"]) ?? null,
    healthCheckInterval: splitDuration(resource["health_check_interval"]) ?? blank.healthCheckInterval,
    maxBufferBytes: splitSize(resource["max_buffer_bytes"] ?? buffer["disk_max_bytes"]) ?? blank.maxBufferBytes,
    dispatchStrategy: text(resource["dispatch_strategy"], blank.dispatchStrategy),
    bufferMode: text(buffer["mode"], blank.bufferMode),
    overflow: text(buffer["overflow"], blank.overflow),
    tcp: {
      nodelay: choice(tcp["nodelay"]),
      keepalive: choice(tcp["keepalive"]),
      sndbuf: splitSize(tcp["sndbuf"]) ?? NO_SIZE,
      recbuf: splitSize(tcp["recbuf"]) ?? NO_SIZE,
    },
    inbound: {
      clientidPrefix: text(inbound["clientid_prefix"]),
      username: text(inbound["username"]),
      certCn: text(inbound["cert_cn"]),
    },
    region: regionOf(link.region),
  };
}

type Json = Record<string, unknown>;
/** Fields that the server computes. It would ignore them, so they are not sent. */
const READ_ONLY = [
  "status",
  "node_status",
  "replication_status",
  "reason",
  "since",
  "session",
  "retained_sync",
  "region_status",
  "pending_edit",
  "warnings",
  "revision",
  "paused",
  "ps_actor_incarnation",
];

/** Sets a field, or deletes it if the value is empty, so that the default applies. */
function put(object: Json, name: string, value: unknown): void {
  if (value === undefined || value === "") delete object[name];
  else object[name] = value;
}

function section(object: Json, name: string): Json {
  const old = object[name];
  const copy: Json = typeof old === "object" && old !== null && !Array.isArray(old) ? { ...old } : {};
  object[name] = copy;
  return copy;
}

function dropIfEmpty(object: Json, name: string): void {
  const value = object[name];
  if (typeof value === "object" && value !== null && Object.keys(value).length === 0) delete object[name];
}

/** Converts digits to a number. Other text is passed on as typed, for the server to reject. */
const number = (value: string): number | string => (/^\d+$/.test(value.trim()) ? Number(value.trim()) : value.trim());
const quantity = (value: Size | Duration): string | undefined => (value.number.trim() === "" ? undefined : joinQuantity(value));
const flag = (value: Choice): boolean | undefined => (value === "" ? undefined : value === "true");

function settingsOf(link: Link): Json {
  const settings: Json = { ...link };
  for (const name of [...READ_ONLY, "name", "routes"]) delete settings[name];
  // The server omits this format, and would choose another one for a changed body or batch size.
  if (link.protocol === "http") settings["http"] = { batch_format: "array", ...section(settings, "http") };
  return settings;
}

/** Builds the request body: for POST without `stored`, or for PUT on top of the `stored` link. */
export function toJson(form: LinkForm, stored?: Link): Json {
  const [body, before] = [allJson(form, stored), stored && toForm(stored)];
  return stored && before?.protocol === form.protocol ? merged(allJson(before, stored), body, settingsOf(stored)) : body;
}

/** Whether `later` has the settings of `base`. Pausing, enabling and disabling are not part of the form. */
export const hasSameSettings = (base: Link, later: Link): boolean =>
  Number(later.ps_actor_incarnation) - Number(base.ps_actor_incarnation) === Number(later.enable !== base.enable);

function allJson(form: LinkForm, stored?: Link): Json {
  const body: Json = stored ? settingsOf(stored) : { name: form.name.trim() };
  body["enable"] = form.enable;
  body["server"] = form.server.trim();
  put(body, "clientid", form.clientid.trim());
  put(body, "username", form.username);
  put(body, "password", form.password);
  body["topics"] = form.topics.map((topic) => topic.trim());
  body["pool_size"] = number(form.poolSize);
  body["retry_interval"] = joinQuantity(form.retryInterval);
  body["max_inflight"] = number(form.maxInflight);
  putSsl(body, form, stored);
  putCrossing(body, form);
  for (const [name, value] of Object.entries(budgetJson(form))) put(body, name, value);
  const resource = section(body, "resource_opts");
  resource["start_timeout"] = joinQuantity(form.startTimeout);
  resource["health_check_interval"] = joinQuantity(form.healthCheckInterval);
  resource["dispatch_strategy"] = form.dispatchStrategy;
  // The TTL and the buffer size each have two aliases. Write both, so that their precedence does not matter.
  const buffer = section(body, "buffer");
  buffer["mode"] = form.bufferMode;
  buffer["overflow"] = form.overflow;
  const ttl = form.requestTtl ? joinQuantity(form.requestTtl) : "infinity";
  resource["request_ttl"] = buffer["max_age"] = ttl;
  resource["max_buffer_bytes"] = buffer["disk_max_bytes"] = quantity(form.maxBufferBytes) ?? "infinity";
  const tcp = section(body, "tcp_opts");
  put(tcp, "nodelay", flag(form.tcp.nodelay));
  put(tcp, "keepalive", flag(form.tcp.keepalive));
  put(tcp, "sndbuf", quantity(form.tcp.sndbuf));
  put(tcp, "recbuf", quantity(form.tcp.recbuf));
  dropIfEmpty(body, "tcp_opts");
  const inbound = section(body, "inbound");
  put(inbound, "clientid_prefix", form.inbound.clientidPrefix.trim());
  put(inbound, "username", form.inbound.username.trim());
  put(inbound, "cert_cn", form.inbound.certCn.trim());
  dropIfEmpty(body, "inbound");
  put(body, "region", form.protocol === "link" ? regionJson(form.region, stored?.region) : undefined);
  putSink(body, form);
  return body;
}

/** Writes prefixes and other forwarding options. Defaults are omitted, but an omitted `retained` would keep a stored `off`. */
function putCrossing(body: Json, form: LinkForm): void {
  put(body, "local_prefix", form.localPrefix.trim());
  put(body, "remote_prefix", form.remotePrefix.trim());
  put(body, "retained", isSink(form.protocol) ? undefined : form.retained);
  put(body, "transit", form.transit || undefined);
  put(body, "allow_trace", form.allowTrace || undefined);
  put(body, "compression", form.compression === "auto" ? undefined : form.compression);
  if (hasSend(form)) body["send"] = form.send.map((topic) => topic.trim());
  // A request that omits `send` would keep the stored one.
  else if ("send" in body) body["send"] = null;
  if (form.protocol !== "mqtt") {
    for (const name of ["protocol", "mqtt"]) delete body[name];
    return;
  }
  body["protocol"] = "mqtt";
  const mqtt = section(body, "mqtt");
  mqtt["version"] = form.mqtt.version;
  mqtt["bridge"] = form.mqtt.bridge;
  mqtt["retain"] = form.mqtt.retain;
  put(mqtt, "keepalive", quantity(form.mqtt.keepalive));
  put(mqtt, "session_expiry", quantity(form.mqtt.sessionExpiry));
  put(mqtt, "max_subscriptions", number(form.mqtt.maxSubscriptions));
  put(mqtt, "websocket_path", form.mqtt.websocketPath.trim());
  put(mqtt, "state_topic", form.mqtt.stateTopic.trim());
}

/** Writes the settings of an HTTP or Kafka link, and removes the hidden fields that only apply to broker links. */
function putSink(body: Json, form: LinkForm): void {
  for (const name of ["http", "kafka", "dead_letter_topic"]) delete body[name];
  if (!isSink(form.protocol)) return;
  for (const name of ["local_prefix", "remote_prefix", "retained", "transit", "allow_trace", "compression", "inbound"]) delete body[name];
  Object.assign(body, { protocol: form.protocol, topics: [] }, sinkJson(form.protocol, form.sink));
}

function putSsl(body: Json, form: LinkForm, stored?: Link): void {
  if (!form.ssl.enable && !stored?.ssl) {
    body["ssl"] = { enable: false };
    return;
  }
  const ssl = section(body, "ssl");
  ssl["enable"] = form.ssl.enable;
  if (!form.ssl.enable) return;
  ssl["verify"] = form.ssl.verify ? "verify_peer" : "verify_none";
  put(ssl, "server_name_indication", form.ssl.sni.trim());
  put(ssl, "alpn", form.ssl.alpn.match(/[^,\s]+/g)?.slice());
  put(ssl, "certfile", form.ssl.certfile.trim());
  put(ssl, "keyfile", form.ssl.keyfile.trim());
  put(ssl, "cacertfile", form.ssl.cacertfile.trim());
}

/** The full PUT body that changes only `enable`; sent by the Enable switch. */
export function withEnable(link: Link, enable: boolean): Json {
  return toJson({ ...toForm(link), enable }, link);
}

const REQUIRED: [string, Key, (form: LinkForm) => string][] = [
  ["name", "form.name", (form) => form.name],
  ["server", "form.server", (form) => form.server],
  ["pool_size", "form.pool_size", (form) => form.poolSize],
  ["retry_interval", "form.retry_interval", (form) => form.retryInterval.number],
  ["max_inflight", "form.max_inflight", (form) => form.maxInflight],
  ["resource_opts.start_timeout", "form.start_timeout", (form) => form.startTimeout.number],
  ["resource_opts.request_ttl", "form.request_ttl", (form) => form.requestTtl?.number ?? "infinity"],
  ["resource_opts.health_check_interval", "form.health_check_interval", (form) => form.healthCheckInterval.number],
];

/**
 * Client-side validation (U-5): required fields, units, prefixes and duplicate topics. The server checks everything else. A
 * parameter that begins with `@` is a translation key.
 */
export function validate(form: LinkForm): Complaint[] {
  const found: Complaint[] = [];
  for (const [field, label, read] of REQUIRED) {
    if (read(form).trim() === "") found.push({ field, key: "form.required", params: { name: `@${field === "name" && form.protocol !== "link" ? "form.name.mqtt" : label}` } });
  }
  // The server would take a bare number for milliseconds, and a class would then drop its backlog.
  const timeout = `${form.protocol}.timeout`;
  for (const [field, text = ""] of [[timeout, form.sink[timeout]], ...form.classes.map((one, at) => [`classes.${at + 1}.max_age`, one.max_age] as const)] as const) {
    if (/^[\d.]+$/.test(text.trim())) found.push({ field, key: "refusal.duration", params: {} });
  }
  if (form.cap.reset_day.trim() !== "" && form.cap.volume.trim() === "") found.push({ field: "cap.reset_day", key: "refusal.monthly", params: {} });
  for (const [field, prefix] of Object.entries({ local_prefix: form.localPrefix, remote_prefix: form.remotePrefix })) {
    if (!isPrefix(prefix.trim())) found.push({ field, key: "form.prefix.bad", params: {} });
  }
  const header = form.protocol === "http" && repeatedHeader(form.sink);
  if (header) found.push({ field: "http.headers", key: "sink.headers.repeated", params: { name: header } });
  return [...found, ...validateRows("topics", isSink(form.protocol) ? [] : form.topics), ...validateRows("send", hasSend(form) ? form.send : [])];
}

export const isPrefix = (prefix: string): boolean => /^([^+#]*\/)?$/.test(prefix);

function validateRows(list: string, topics: string[]): Complaint[] {
  const found: Complaint[] = [];
  const seen = new Set<string>();
  topics.forEach((topic, index) => {
    const filter = topic.trim();
    const field = `${list}.${index}`;
    if (filter === "") found.push({ field, key: "form.required", params: { name: "@form.topic" } });
    else if (seen.has(filter)) found.push({ field, key: "form.topics.repeated", params: {} });
    seen.add(filter);
  });
  return found;
}

/** Assigns errors about a topic filter to the form rows that contain it. Other errors keep their field. */
export function toRows(complaints: Complaint[], topics: string[], send: string[] = []): Complaint[] {
  return complaints.flatMap((complaint) => {
    const list = { topics, send }[complaint.field];
    if (!list || complaint.filter === undefined) return [complaint];
    const rows = list.flatMap((topic, index) => (topic.trim() === complaint.filter ? [index] : []));
    // Report a repeated filter only once, at its last row.
    const row = complaint.key === "refusal.topic.redundant" ? rows.slice(-1) : rows;
    return row.length === 0 ? [complaint] : row.map((index) => ({ ...complaint, field: `${complaint.field}.${index}` }));
  });
}

/**
 * An update that is applied to the latest form state. A state captured at render time can be stale: a password manager
 * fills several fields between two renders, and a file may load while the user types.
 */
export type Edit = Partial<LinkForm> | ((form: LinkForm) => Partial<LinkForm>);

export const edited = (form: LinkForm, edit: Edit): LinkForm => ({ ...form, ...(typeof edit === "function" ? edit(form) : edit) });

export function isChanged(form: LinkForm, stored: LinkForm): boolean {
  return JSON.stringify(normal(form)) !== JSON.stringify(normal(stored));
}

/** Normalises durations and sizes for comparison, so that `60 s` equals `1 m`. */
function normal(form: LinkForm): unknown {
  return {
    ...form,
    retryInterval: parseDuration(joinQuantity(form.retryInterval)),
    startTimeout: parseDuration(joinQuantity(form.startTimeout)),
    requestTtl: form.requestTtl && parseDuration(joinQuantity(form.requestTtl)),
    healthCheckInterval: parseDuration(joinQuantity(form.healthCheckInterval)),
    maxBufferBytes: parseSize(quantity(form.maxBufferBytes) ?? ""),
  };
}
