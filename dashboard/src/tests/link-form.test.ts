import { expect, test } from "vitest";
import type { Link } from "../api/types";
import { classForm } from "../model/link-budget";
import { edited, emptyForm, isChanged, MASK, toForm, toJson, toRows, validate, withEnable, withServer, type LinkForm } from "../model/link-form";
import { isCustomised, sectionsOf } from "../model/link-sections";
import { counterpart, pasteOf } from "../model/counterpart";

const stored: Link = {
  name: "eu-west",
  enable: true,
  server: "mqtt.eu.example:8883",
  clientid: "clink-us-east-",
  username: "clink",
  password: MASK,
  topics: ["global/#", "cluster/+/status"],
  ssl: { enable: true, verify: "verify_peer", cacertfile: "certs/ca.pem", depth: 7, versions: ["tlsv1.3"] },
  pool_size: 4,
  retry_interval: "15s",
  max_inflight: 32,
  resource_opts: {
    worker_pool_size: 16,
    dispatch_strategy: "random",
    health_check_interval: "15s",
    health_check_timeout: "60s",
    start_timeout: "5s",
    request_ttl: "infinity",
    inflight_window: 100,
    max_buffer_bytes: "1GB",
  },
  buffer: { mode: "disk", disk_max_bytes: "1GB", memory_max_bytes: "64MB", max_age: "infinity", overflow: "drop_oldest" },
  share_client_address: true,
  ps_actor_incarnation: 3,
  revision: 9,
  paused: false,
  status: "connected",
  replication_status: "online",
  node_status: [],
  since: "2026-01-01T00:00:00Z",
  warnings: [],
};

test("an unchanged form yields the stored link without read-only fields", () => {
  const { name, ps_actor_incarnation, revision, paused, status, replication_status, node_status, since, warnings, ...config } = stored;
  expect(toJson(toForm(stored), stored)).toEqual(config);
});

test("fields that the form does not show are preserved", () => {
  const body = toJson({ ...toForm(stored), server: "other:1883" }, stored);
  expect(body["share_client_address"]).toBe(true);
  expect(body["ssl"]).toMatchObject({ depth: 7, versions: ["tlsv1.3"] });
  expect(body["resource_opts"]).toMatchObject({ health_check_timeout: "60s" });
  expect(body["buffer"]).toMatchObject({ memory_max_bytes: "64MB" });
});

test("a new link's body has its name and omits empty fields", () => {
  const body = toJson({ ...emptyForm(), name: " eu ", server: "h:1883", topics: [" a/# "] });
  expect(body["name"]).toBe("eu");
  expect(body["topics"]).toEqual(["a/#"]);
  expect(body["ssl"]).toEqual({ enable: false });
  for (const field of ["password", "username", "clientid", "tcp_opts", "inbound"]) expect(body).not.toHaveProperty(field);
});

test("a cleared field is omitted, so that its default applies", () => {
  const body = toJson({ ...toForm(stored), username: "", password: "", clientid: "" }, stored);
  for (const field of ["username", "password", "clientid"]) expect(body).not.toHaveProperty(field);
});

test("TTL and buffer size are written to both of their aliases", () => {
  const form = { ...toForm(stored), requestTtl: { number: "45", unit: "s" as const }, maxBufferBytes: { number: "256", unit: "MB" as const } };
  const body = toJson(form, stored);
  expect(body["resource_opts"]).toMatchObject({ request_ttl: "45s", max_buffer_bytes: "256MB" });
  expect(body["buffer"]).toMatchObject({ max_age: "45s", disk_max_bytes: "256MB" });
});

test("a buffer without a size is shown as an empty field, and stays unlimited", () => {
  const unlimited = { ...stored, buffer: { disk_max_bytes: "infinity" }, resource_opts: { max_buffer_bytes: "infinity" } };
  expect(toForm(unlimited).maxBufferBytes.number).toBe("");
  expect(toJson(toForm(unlimited), unlimited)["buffer"]).toMatchObject({ disk_max_bytes: "infinity" });
});

test("TLS verification is on unless explicitly disabled", () => {
  expect(toForm({ ...stored, ssl: { enable: false, verify: "verify_none" } }).ssl.verify).toBe(true);
  expect(toForm({ ...stored, ssl: { enable: true, verify: "verify_none" } }).ssl.verify).toBe(false);
  const body = toJson({ ...emptyForm(), ssl: { ...emptyForm().ssl, enable: true, sni: "eu.example" } });
  expect(body["ssl"]).toEqual({ enable: true, verify: "verify_peer", server_name_indication: "eu.example" });
});

test("the Enable switch changes no other field", () => {
  expect(withEnable(stored, false)).toEqual({ ...toJson(toForm(stored), stored), enable: false });
});

test("non-numeric input is sent unchanged for the server to reject", () => {
  expect(toJson({ ...emptyForm(), poolSize: "many" })["pool_size"]).toBe("many");
});

test("client-side validation finds missing fields and repeated topics", () => {
  const form = { ...emptyForm(), topics: ["a", "", "a"], poolSize: "" };
  const found = validate(form);
  expect(found.map((one) => [one.field, one.key])).toEqual([
    ["name", "form.required"],
    ["server", "form.required"],
    ["pool_size", "form.required"],
    ["topics.1", "form.required"],
    ["topics.2", "form.topics.repeated"],
  ]);
  expect(validate({ ...emptyForm(), name: "eu", server: "h" })).toEqual([]);
});

test("a duration needs its unit, and a reset day a volume", () => {
  const wrong = (part: Partial<LinkForm>) => validate({ ...emptyForm(), name: "eu", server: "h", ...part }).map((one) => one.field);
  expect(wrong({ classes: ["7d", "", " 7"].map((max_age) => classForm({ max_age })) })).toEqual(["classes.3.max_age"]);
  expect(wrong({ protocol: "kafka", send: ["t"], sink: { "kafka.timeout": "500" } })).toEqual(["kafka.timeout"]);
  expect(wrong({ cap: { rate: "", volume: "", reset_day: "5" } })).toEqual(["cap.reset_day"]);
});

test("an error about a topic filter is assigned to its row", () => {
  const bad = { field: "topics", key: "refusal.topic.topic_invalid_hash" as const, params: {}, filter: "a/#/b" };
  expect(toRows([bad], ["x", "a/#/b"])).toEqual([{ ...bad, field: "topics.1" }]);
  expect(toRows([bad], ["x"])).toEqual([bad]);
  const twice = { ...bad, key: "refusal.topic.redundant" as const, filter: "t" };
  expect(toRows([twice], ["t", "t"])).toEqual([{ ...twice, field: "topics.1" }]);
});

test("the same duration in another unit does not count as a change", () => {
  const form = toForm(stored);
  expect(isChanged({ ...form, retryInterval: { number: "15000", unit: "ms" } }, form)).toBe(false);
  expect(isChanged({ ...form, topics: [...form.topics, "x"] }, form)).toBe(true);
});

test("each kind of link has its own sections, and a field is in at most one", () => {
  const owners = (protocol: string, field: string) => sectionsOf(protocol).flatMap(({ name, fields }) => (fields.test(field) ? [name] : []));
  expect(["resource_opts.request_ttl", "inbound.cert_cn", "classes.2.name", "retained"].map((field) => owners("link", field).join())).toEqual(["advanced", "inbound", "budget", "crossing"]);
  expect(["mqtt.version", "inbound.cert_cn", "server", "topics.0"].map((field) => owners("mqtt", field).join())).toEqual(["mqtt", "", "", ""]);
  expect(["kafka.topic", "kafka.key", "http.body", "retained"].map((field) => owners("kafka", field).join())).toEqual(["", "sink", "", ""]);
  const opened = sectionsOf("link").filter((section) => isCustomised(section, { ...emptyForm(), localPrefix: "eu/" }));
  expect(opened.map(({ name }) => name)).toEqual(["crossing"]);
});

test("retained sync progress is omitted from the request body", () => {
  const syncing = { ...stored, retained_sync: { state: "comparing", received: 1, repaired: 0 } };
  expect(toJson(toForm(syncing), syncing)).not.toHaveProperty("retained_sync");
});

test("settings for the remote use this cluster's name and omit credentials", () => {
  const other = counterpart(stored, "us-east");
  expect(other).toMatchObject({ name: "us-east", clientid: "eu-west", topics: [], ssl: { enable: true } });
  expect(JSON.stringify(other)).not.toMatch(/password|username|\*\*\*/);
});

test("editing a link keeps its region block, and omits the region's status", () => {
  const region = { clients: ["", " van ", "truck-"], logins_from: "us-east" };
  const link = { ...stored, region, region_status: { state: "active", lag_ms: 0, pending: 0, overflows: 0 } };
  expect(withEnable(link, false)["region"]).toEqual(region);
  expect(withEnable(link, false)).not.toHaveProperty("region_status");
  expect(toJson({ ...toForm(link), protocol: "mqtt" }, link)).not.toHaveProperty("region");
  expect(counterpart(link, "us-east")["region"]).toEqual(region);
});

test("an empty line among the region's prefixes does not select all clients", () => {
  const json = (prefixes: string[]) => toJson({ ...emptyForm(), region: { prefixes, allClients: false, loginsFrom: " " } })["region"];
  expect(json([" truck- ", "", " "])).toEqual({ clients: ["truck-"] });
  expect(json([""])).toBeUndefined();
});

test("advice is split into prose and JSON at the first brace", () => {
  expect(pasteOf('Add an inbound rule to the link: {"inbound":{}}')).toEqual({ text: "Add an inbound rule to the link:", paste: '{"inbound":{}}' });
  expect(pasteOf("Renew it.")).toEqual({ text: "Renew it.", paste: "" });
  expect(pasteOf(undefined)).toEqual({ text: "", paste: "" });
});

test("consecutive edits each apply to the latest form state", () => {
  const drawn = emptyForm();
  const typed = edited(drawn, { username: "clink" });
  const both = edited(typed, (now) => ({ ssl: { ...now.ssl, certfile: "PEM" }, topics: [...now.topics, "a/#"] }));
  expect(both).toEqual({ ...drawn, username: "clink", topics: ["a/#"], ssl: { ...drawn.ssl, certfile: "PEM" } });
});

test("a cluster link keeps its send, also an empty one, until the limit is switched off", () => {
  for (const send of [["orders/#"], []]) expect(withEnable({ ...stored, send }, false)["send"]).toEqual(send);
  const limited = { ...stored, send: ["orders/#"] };
  expect(toJson({ ...toForm(limited), limitsSend: false }, limited)).toHaveProperty("send", null);
  expect(toJson(emptyForm())).not.toHaveProperty("send");
});

test("port 8883 or a pasted CA file turns TLS on for a new link, unless it is switched off", () => {
  expect([true, false].map((isNew) => withServer(emptyForm(), "a:1, b:8883", isNew).ssl.enable)).toEqual([true, false]);
  expect(withServer({ ...emptyForm(), server: "b:8883" }, "ab:8883", true).ssl.enable).toBe(false);
  expect(toForm({ ...stored, server: "h", ssl: { cacertfile: "ca.pem" } }).ssl.enable).toBe(true);
  expect(toForm({ ...stored, ssl: { enable: false, cacertfile: "ca.pem" } }).ssl.enable).toBe(false);
});
