/** Form values of an HTTP or Kafka link, as strings keyed by setting path, and their conversion to and from JSON. */
import type { Link } from "../api/types";
import type { Key } from "../i18n";

export interface SinkField {
  path: string;
  label: Key;
  hint?: Key;
  /** The first is the default. */
  choices?: readonly string[];
  placeholder?: string;
  kind?: "lines" | "secret";
  /** A required field is not folded away. */
  required?: boolean;
}

const ENCODINGS = ["plain", "base64"];
const DEAD_LETTERS: SinkField = { path: "dead_letter_topic", label: "sink.dead_letter", hint: "sink.dead_letter.hint" };

const FIELDS: Record<string, SinkField[]> = {
  http: [
    { path: "http.method", label: "sink.method", choices: ["POST", "PUT", "PATCH", "GET", "DELETE"] },
    { path: "http.batch_size", label: "sink.batch", hint: "sink.batch.hint", placeholder: "1" },
    { path: "http.batch_format", label: "sink.batch_format", hint: "sink.batch_format.hint", choices: ["array", "lines"] },
    { path: "http.headers", label: "sink.headers", hint: "sink.headers.hint", kind: "lines" },
    { path: "http.body", label: "sink.body", hint: "sink.body.hint", placeholder: "${.}", kind: "lines" },
    { path: "http.payload_encoding", label: "sink.encoding", choices: ENCODINGS },
    { path: "http.hmac_secret", label: "sink.hmac", hint: "sink.hmac.hint", kind: "secret" },
    { path: "http.timeout", label: "sink.timeout", placeholder: "15s" },
    DEAD_LETTERS,
  ],
  kafka: [
    { path: "kafka.topic", label: "sink.topic", hint: "sink.topic.hint", required: true },
    { path: "kafka.key", label: "sink.key", hint: "sink.key.hint" },
    { path: "kafka.value", label: "sink.value", hint: "sink.body.hint", placeholder: "${payload}", kind: "lines" },
    { path: "kafka.payload_encoding", label: "sink.encoding", choices: ENCODINGS },
    { path: "kafka.acks", label: "sink.acks", choices: ["all", "1"] },
    { path: "kafka.compression", label: "form.compression", choices: ["none", "gzip", "snappy", "lz4"] },
    { path: "kafka.sasl", label: "sink.sasl", hint: "sink.sasl.hint", choices: ["plain", "scram-sha-256", "scram-sha-512"] },
    { path: "kafka.max_record_bytes", label: "sink.record_bytes", placeholder: "1MB" },
    { path: "kafka.timeout", label: "sink.timeout", placeholder: "15s" },
    DEAD_LETTERS,
  ],
};

export const sinkFields = (protocol: unknown): SinkField[] => FIELDS[String(protocol)] ?? [];
export const isSink = (protocol: unknown): boolean => sinkFields(protocol).length > 0;

export function sinkOf(link: Partial<Link>): Record<string, string> {
  const texts: Record<string, string> = { "kafka.key": "${clientid}" };
  for (const { path } of sinkFields(link.protocol)) {
    const value = path.split(".").reduce<unknown>((outer, name) => (outer as Record<string, unknown> | undefined)?.[name], link);
    if (typeof value === "string" || typeof value === "number") texts[path] = String(value);
    else if (value) texts[path] = Object.entries(value).map((header) => header.join(": ")).join("\n");
  }
  return texts;
}

/** Parses `Name: value` lines. A line without a colon yields an invalid header name, which the server rejects. */
function headersOf(text = ""): string[][] {
  const lines = text.split("\n").filter((line) => line.trim() !== "");
  return lines.map((line) => /^\s*([^:]*?)\s*:\s*(.*?)\s*$/.exec(line)?.slice(1) ?? [`${line.trim().split(" ")[0]} …`, ""]);
}

/** A header name that appears twice. The settings have one value for each name. */
export const repeatedHeader = (texts: Record<string, string>): string | undefined =>
  headersOf(texts["http.headers"]).map(([name]) => name).find((name, at, all) => all.indexOf(name) < at);

/** Omits empty fields, so that their defaults apply, but sends the choice that is shown. An empty Kafka key is kept: it means records without keys. */
export function sinkJson(protocol: string, texts: Record<string, string>): Record<string, unknown> {
  const [json, section]: [Record<string, unknown>, Record<string, unknown>] = [{}, {}];
  for (const { path, choices } of sinkFields(protocol)) {
    const [text, name] = [texts[path]?.trim() ?? choices?.[0] ?? "", path.split(".")[1]];
    if (text === "" && name !== "key") continue;
    if (name) section[name] = name === "headers" ? Object.fromEntries(headersOf(text)) : text;
    else json[path] = text;
  }
  return { ...json, [protocol]: section };
}
