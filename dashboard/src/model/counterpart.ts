/** Builds the JSON of the matching link that the remote cluster needs, and parses such JSON when it is pasted. */
import type { ClusterInfo, Link } from "../api/types";

export const ADDRESS_PLACEHOLDER = "ADDRESS-OF-THIS-CLUSTER:1883";

const WILDCARD = /^(0\.0\.0\.0|\[::\])(?=:)/;
const LOOPBACK = /^(127\.[\d.]+|\[::1\]|localhost)(?=:)/;

/**
 * Guesses the address at which the remote can reach this cluster: the addresses that the members announce. For a single
 * node, uses its TCP or TLS listener, with a wildcard host replaced by the host of this page.
 */
export function ownAddress(listeners: Record<string, string>, tls: boolean, pageHost: string, announced?: ClusterInfo["mqtt_addresses"]): string {
  const bound = Object.entries(listeners).find(([name]) => name.startsWith(tls ? "ssl:" : "tcp:"))?.[1];
  const members = announced?.[tls ? "tls" : "tcp"] ?? [];
  if (members.length < 2) return bound?.replace(WILDCARD, pageHost) ?? members[0] ?? ADDRESS_PLACEHOLDER;
  // Members that announce a loopback host run on the machine that serves this page.
  return members.map((member) => (WILDCARD.test(bound ?? "") ? member.replace(LOOPBACK, pageHost) : member)).join(",");
}

/**
 * The settings of the remote's link back to this cluster, named after this cluster. `topics` is empty (send only),
 * because the remote decides what it receives. No credentials are included: those of `link` are only valid in the other
 * direction.
 */
export function counterpart(link: Link, localCluster: string, server = ADDRESS_PLACEHOLDER): Record<string, unknown> {
  return {
    name: localCluster,
    enable: true,
    server,
    clientid: link.inbound?.["clientid_prefix"] ?? link.name,
    topics: [],
    inbound: { clientid_prefix: link.clientid ?? localCluster },
    ...(link.region ? { region: link.region } : {}),
    ...(link.ssl?.enable ? { ssl: { enable: true, verify: "verify_peer" } } : {}),
  };
}

/** Extracts a JSON object from pasted text, in which a chat or mail program may have replaced quotes and spaces. */
function objectIn(text: string): Record<string, unknown> {
  const json = text.slice(text.indexOf("{"), text.lastIndexOf("}") + 1);
  for (const attempt of [json, json.replace(/[“”]/g, '"').replace(/\u00a0/g, " ")]) {
    try {
      return JSON.parse(attempt) as Record<string, unknown>;
    } catch {
      // Invalid JSON; try the next variant.
    }
  }
  return {};
}

/** Parses pasted link settings. Drops the password, because `file://` would send a local file to the remote. */
export function pasted(text: string): Link | undefined {
  const { name, server, topics = [], password: _, ...rest } = objectIn(text);
  if (typeof name !== "string" || typeof server !== "string" || !Array.isArray(topics)) return undefined;
  return { ...rest, name, enable: true, server: server === ADDRESS_PLACEHOLDER ? "" : server, topics: topics.map(String) };
}

/** Extracts the suggested inbound rule from the server's advice for the `peer_not_bound` warning. */
export function advisedRule(advice: string | undefined): { field: string; value: string } | undefined {
  const [field, value] = Object.entries(objectIn(advice ?? "")["inbound"] ?? {})[0] ?? [];
  return field && typeof value === "string" ? { field, value } : undefined;
}

/** Splits advice into its prose and the JSON to paste, which runs from the first brace to the end. */
export function pasteOf(advice: string | undefined): { text: string; paste: string } {
  const at = advice?.indexOf("{") ?? -1;
  if (!advice || at < 0) return { text: advice ?? "", paste: "" };
  return { text: advice.slice(0, at).trimEnd(), paste: advice.slice(at) };
}
