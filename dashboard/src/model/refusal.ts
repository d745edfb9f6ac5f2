/**
 * Parses the server's validation errors and assigns each to a form field. Returns translation keys and
 * parameters, not texts.
 */
import type { Key, Params } from "../i18n";

export interface Complaint {
  /** Dotted path of the link's field, such as `server` or `ssl.certfile`. Empty for an error about the whole link. */
  field: string;
  key: Key;
  params: Params;
  /** For an error in `topics`: the offending filter. */
  filter?: string;
}

type Json = Record<string, unknown>;
const isObject = (value: unknown): value is Json =>
  typeof value === "object" && value !== null && !Array.isArray(value);

/** Normalises an error path: `root.server` and `cluster.links.2.server` both become `server`. */
export function fieldOf(path: unknown): string {
  if (typeof path !== "string") return "";
  return path.replace(/^root(\.|$)/, "").replace(/^cluster\.links(\.\d+)?(\.|$)/, "");
}

/** Translation keys for the server's error reasons that need no parameters. */
const WORDS: Record<string, Key> = {
  required_field: "refusal.required_field",
  cannot_be_empty: "refusal.cannot_be_empty",
  bad_host_port: "refusal.bad_host_port",
  bad_port_number: "refusal.bad_port_number",
  port_number_too_large: "refusal.port_number_too_large",
  hostname_has_space: "refusal.hostname_has_space",
  expecting_hostname_but_got_a_number: "refusal.expecting_hostname_but_got_a_number",
  unsupported_scheme: "refusal.unsupported_scheme",
  mqtts_requires_ssl_enable: "refusal.mqtts_requires_ssl_enable",
  cluster_link_to_self: "refusal.cluster_link_to_self",
  loop_risk: "refusal.loop_risk",
  masked_url: "refusal.masked_url",
  masked_header: "refusal.masked_header",
  requires_inbound: "refusal.requires_inbound",
  requires_monthly_volume: "refusal.monthly",
  invalid_path: "refusal.invalid_path",
  bad_ssl_config: "refusal.bad_ssl_config",
  bad_value_for_struct: "refusal.bad_value_for_struct",
  not_a_enum_symbol: "refusal.not_a_enum_symbol",
  "Unable to parse boolean value": "refusal.boolean",
  "Not a valid duration": "refusal.duration",
  "Not a valid size": "refusal.size",
  "Name cannot be empty string": "refusal.name_empty",
  "Name length must be less than 255": "refusal.name_long",
};

/** Translation keys for the error reasons of the `region` block. Other fields use some of these reasons too. */
const REGION_WORDS: Record<string, Key> = {
  requires_inbound: "refusal.region.inbound",
  requires_tls: "refusal.region.tls",
  conflicting_settings: "refusal.region.conflict",
  invalid_clients: "refusal.region.clients",
};

const TOPIC_CAUSES: Record<string, Key> = {
  empty_topic: "refusal.topic.empty_topic",
  topic_too_long: "refusal.topic.topic_too_long",
  "topic_invalid_#": "refusal.topic.topic_invalid_hash",
  topic_invalid_char: "refusal.topic.topic_invalid_char",
  topic_not_allowed: "refusal.topic.topic_not_allowed",
  share_not_allowed: "refusal.topic.share_not_allowed",
};

function aboutTopics(field: string, reason: Json): Complaint[] {
  const topics = reason["topics"];
  if (reason["reason"] === "redundant_topics" && Array.isArray(topics)) {
    return topics.map((filter) => ({
      field,
      key: "refusal.topic.redundant" as const,
      params: { filter: String(filter) },
      filter: String(filter),
    }));
  }
  if (!isObject(topics)) return [{ field, key: "refusal.topics_invalid", params: {} }];
  return Object.entries(topics).map(([filter, cause]) => ({
    field,
    key: TOPIC_CAUSES[String(cause)] ?? "refusal.topic.other",
    params: { filter, cause: String(cause) },
    filter,
  }));
}

function aboutReason(field: string, violation: Json): Complaint[] {
  const reason = violation["reason"];
  const other = (detail: string): Complaint[] => [{ field, key: "refusal.other", params: { detail } }];
  if (typeof reason === "string") {
    const known = (field.startsWith("region") ? REGION_WORDS[reason] : undefined) ?? WORDS[reason];
    if (known === "refusal.requires_inbound") return [{ field: "inbound.username", key: known, params: {} }];
    if (known) {
      const name = known === "refusal.name_empty" || known === "refusal.name_long";
      return [{ field: name && field === "" ? "name" : field, key: known, params: {} }];
    }
    if (reason === "unknown_fields") {
      return [{ field: "", key: "refusal.unknown_fields", params: { names: String(violation["unknown"] ?? "") } }];
    }
    if (reason.startsWith("Invalid name format")) return [{ field: "name", key: "refusal.name_format", params: {} }];
    if (reason.startsWith("Health Check Interval")) return [{ field, key: "refusal.health_interval", params: {} }];
    return other(String(violation["advice"] ?? reason));
  }
  if (isObject(reason)) {
    if (reason["reason"] === "redundant_topics" || reason["reason"] === "invalid_topics") {
      return aboutTopics(field, reason);
    }
    if (reason["reason"] === "duplicated_cluster_links") {
      return [{ field: "name", key: "refusal.name_taken", params: {} }];
    }
    const expected = reason["expected"];
    if (typeof expected === "string") return aboutExpected(field, expected);
    return other(JSON.stringify(reason));
  }
  if (typeof violation["expected_data_type"] === "string") {
    return [{ field, key: "refusal.type", params: { expected: String(violation["expected_data_type"]) } }];
  }
  return other(JSON.stringify(violation));
}

function aboutExpected(field: string, expected: string): Complaint[] {
  const range = /^(\d+)\.\.(\d+)$/.exec(expected);
  if (range) {
    return [{ field, key: "refusal.range", params: { least: range[1] ?? "", most: range[2] ?? "" } }];
  }
  if (expected === "pos_integer()") return [{ field, key: "refusal.pos_integer", params: {} }];
  if (expected === "non_neg_integer()") return [{ field, key: "refusal.non_neg_integer", params: {} }];
  return [{ field, key: "refusal.type", params: { expected } }];
}

/** Converts an error response to form errors, in the server's order. Always returns at least one. */
export function complaints(code: string, message: string): Complaint[] {
  if (code === "ALREADY_EXISTS") return [{ field: "name", key: "refusal.name_taken", params: {} }];
  if (code === "PRECONDITION_FAILED") return [{ field: "", key: "error.changed", params: {} }];
  if (code === "OUTCOME_UNKNOWN") return [{ field: "", key: "doubt.outcome", params: {} }];
  // Other causes, such as one silent node, keep the server's words.
  if (code === "SERVICE_UNAVAILABLE" && /majority|quorum/.test(message)) return [{ field: "", key: "refusal.no_quorum", params: {} }];
  if (["BAD_TOKEN", "TOKEN_TIME_OUT", "AUTHORIZATION_HEADER_ERROR"].includes(code)) {
    return [{ field: "", key: "refusal.login", params: {} }];
  }
  if (code === "UNAUTHORIZED_ROLE") return [{ field: "", key: "refusal.role", params: {} }];
  let parsed: unknown;
  try {
    parsed = JSON.parse(message);
  } catch {
    parsed = undefined;
  }
  const violations = (Array.isArray(parsed) ? parsed : [parsed]).filter(isObject);
  const found = violations.flatMap((violation) => aboutReason(fieldOf(violation["path"]), violation));
  if (found.length > 0) return found;
  const same = /link (\S+) has the same server and clientid/.exec(message);
  if (same) return [{ field: "clientid", key: "refusal.same_connection", params: { other: same[1] ?? "" } }];
  if (message.includes("cluster_link_to_self")) return [{ field: "name", key: "refusal.cluster_link_to_self", params: {} }];
  const bare = WORDS[message] ? aboutReason("", { reason: message }) : [];
  if (bare.length > 0) return bare;
  if (message.startsWith("Invalid name format")) return [{ field: "name", key: "refusal.name_format", params: {} }];
  return [{ field: "", key: "refusal.other", params: { detail: message || code } }];
}
