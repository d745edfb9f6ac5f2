/** The server writes for the command line. This module makes its texts name the controls of the web UI instead. */
import { t, type Key } from "./index";

/** The label of each link setting that a text of the server names. Settings without a control keep their keys. */
const LABELS: Record<string, Key> = {
  "`topics`": "form.topics",
  "`send`": "form.send",
  "`inbound`": "form.inbound",
  "send": "form.send",
  "retained": "form.retained_mode",
  "remote_prefix": "form.remote_prefix",
  "dead_letter_topic": "sink.dead_letter",
  "live_first": "budget.live_first",
  "ssl.enable": "form.tls",
  "ssl.verify": "form.tls.verify",
  "ssl.server_name_indication": "form.sni",
  "ssl.cacertfile": "form.cacertfile",
  "ssl.certfile": "form.certfile",
  "ssl.keyfile": "form.keyfile",
  "mqtt.version": "form.version",
  "mqtt.websocket_path": "form.websocket",
  "mqtt.retain": "form.retain",
  "mqtt.max_subscriptions": "form.max_subscriptions",
  "mqtt.session_expiry": "form.session_expiry",
  "mqtt.state_topic": "form.state_topic",
  "buffer.disk_max_bytes": "form.max_buffer_bytes",
  "request_ttl": "form.request_ttl",
  "health_check_interval": "form.health_check_interval",
  "cap.volume": "budget.volume",
  "cap.rate": "budget.rate",
  "classes": "budget.classes",
  "topics": "form.topics",
  "server": "form.server",
  "username": "form.username",
  "to_site": "sites.to",
  "region.clients": "region.clients",
  "region.logins_from": "region.logins_from",
  "http.timeout": "sink.timeout",
  "http.method": "sink.method",
  "http.headers": "sink.headers",
  "http.hmac_secret": "sink.hmac",
  "kafka.timeout": "sink.timeout",
  "kafka.sasl": "sink.sasl",
  "kafka.topic": "sink.topic",
  "kafka.max_record_bytes": "sink.record_bytes",
};

export const labelOf = (path: string): string => (LABELS[path] ? t(LABELS[path]) : path);

/** A setting, perhaps with the value of a switch. It is no part of a topic, host name or quoted text. */
const SETTING = /(?<![\w./"-])(`\w+`|[a-z]+[._][a-z_]+|(?:send|retained)(?= = )|(?<=of |matches )send)(?: = (false|verify_none|verify_peer|sync))?(?![\w/"-]|[.:]\w)/g;

export function withLabels(text: string): string {
  return text.replace(SETTING, (whole, name: string, value?: string) => {
    const label = LABELS[name];
    if (!label) return whole;
    return `“${t(label)}”${value ? ` = ${t(/false|none/.test(value) ? "choice.false" : "choice.true")}` : ""}`;
  });
}

/** Refusals that name flags, each with the text that replaces it. The groups are its parameters. */
const REFUSALS: [RegExp, Key][] = [
  [/^Site \S+ is already invited/, "error.invited.site"],
  [/^(Cluster \S+ is already invited|Link \S+ exists; --replace)/, "error.invited.cluster"],
  [/^Cluster \S+ has accepted this invitation/, "error.invited.accepted"],
  [/^This cluster has no TLS listener/, "error.no_tls"],
  [/^The root CA of the hub/, "error.no_root"],
  [/^A site that connects to (\S+) would reject the hub: (.+)\. Correct --server/, "error.untrusted"],
  [/link (\S+) already exists and was not created by an invitation/, "error.link_name"],
  [/^This ban exists already/, "error.banned"],
];

export function sayRefusal(message: string): string | undefined {
  for (const [pattern, key] of REFUSALS) {
    const found = pattern.exec(message);
    if (found) return t(key, Object.fromEntries(found.slice(1).entries()));
  }
  return undefined;
}
