/** The link that the other side needs, as JSON to paste there. */
import type { ClusterInfo, Link } from "../api/types";

export const ADDRESS_PLACEHOLDER = "ADDRESS-OF-THIS-CLUSTER:1883";

const WILDCARD = /^(0\.0\.0\.0|\[::\])(?=:)/;
const LOOPBACK = /^(127\.[\d.]+|\[::1\]|localhost)(?=:)/;

/**
 * A guess at where the other side reaches us: the addresses that the members announce. A single node
 * offers its listener of the link's kind, at the host of this page.
 */
export function ownAddress(listeners: Record<string, string>, tls: boolean, pageHost: string, announced?: ClusterInfo["mqtt_addresses"]): string {
  const bound = Object.entries(listeners).find(([name]) => name.startsWith(tls ? "ssl:" : "tcp:"))?.[1];
  const members = announced?.[tls ? "tls" : "tcp"] ?? [];
  if (members.length < 2) return bound?.replace(WILDCARD, pageHost) ?? members[0] ?? ADDRESS_PLACEHOLDER;
  // Members with a loopback host in their names share the machine that serves this page.
  return members.map((member) => (WILDCARD.test(bound ?? "") ? member.replace(LOOPBACK, pageHost) : member)).join(",");
}

/**
 * Its name is our cluster's name. What the other side wants to receive is its own decision, so
 * `topics` is empty (it then sends to us and receives nothing). No secret crosses: user name and
 * password belong to the other direction.
 */
export function counterpart(link: Link, localCluster: string, server = ADDRESS_PLACEHOLDER): Record<string, unknown> {
  return {
    name: localCluster,
    enable: true,
    server,
    clientid: link.inbound?.["clientid_prefix"] ?? link.name,
    topics: [],
    inbound: { clientid_prefix: link.clientid ?? localCluster },
    ...(link.ssl?.enable ? { ssl: { enable: true, verify: "verify_peer" } } : {}),
  };
}

/** The object in a text that may have gone through a chat or a mail program. */
function objectIn(text: string): Record<string, unknown> {
  const json = text.slice(text.indexOf("{"), text.lastIndexOf("}") + 1);
  for (const attempt of [json, json.replace(/[“”]/g, '"').replace(/\u00a0/g, " ")]) {
    try {
      return JSON.parse(attempt) as Record<string, unknown>;
    } catch {
      // Not in this form.
    }
  }
  return {};
}

/** The link in pasted settings. Credentials are not taken: `file://` would send a local file to the remote. */
export function pasted(text: string): Link | undefined {
  const { name, server, topics = [], password: _, ...rest } = objectIn(text);
  if (typeof name !== "string" || typeof server !== "string" || !Array.isArray(topics)) return undefined;
  return { ...rest, name, enable: true, server: server === ADDRESS_PLACEHOLDER ? "" : server, topics: topics.map(String) };
}

/** The inbound rule that the server advises for `peer_not_bound`. */
export function advisedRule(advice: string | undefined): { field: string; value: string } | undefined {
  const [field, value] = Object.entries(objectIn(advice ?? "")["inbound"] ?? {})[0] ?? [];
  return field && typeof value === "string" ? { field, value } : undefined;
}

/** The part of an advice that is meant to be pasted: from the first brace to the end. */
export function pasteOf(advice: string | undefined): { text: string; paste: string } {
  const at = advice?.indexOf("{") ?? -1;
  if (!advice || at < 0) return { text: advice ?? "", paste: "" };
  return { text: advice.slice(0, at).trimEnd(), paste: advice.slice(at) };
}
