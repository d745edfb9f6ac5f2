/** REST calls and types for the messages that wait in a session's queue or a link's buffer. */
import { call } from "./client";
import type { Call } from "./endpoints";

export interface WaitingMessage {
  topic: string;
  qos: number;
  retain: boolean;
  from_clientid: string;
  payload_bytes: number;
  received_at: string;
  age_ms: number;
  /** Zero if the message has expired. */
  expires_in_ms?: number;
  state: "queued" | "in_flight";
  node: string;
  class?: string;
  /** In Base64, and only on request. */
  payload?: string;
}

export interface WaitingPage {
  data: WaitingMessage[];
  meta: { count: number; hasnext: boolean; cursor?: string };
}

export interface WaitingTopic {
  topic: string;
  messages: number;
  payload_bytes: number;
  oldest_age_ms: number;
  newest_age_ms: number;
}

export interface WaitingSummary {
  data: WaitingTopic[];
  other_messages: number;
  other_payload_bytes: number;
  too_many_topics: boolean;
  count: number;
  examined: number;
  complete: boolean;
}

export const queuePath = (clientId: string) => `/clients/${encodeURIComponent(clientId)}/queue`;
export const bufferPath = (link: string) => `/cluster/links/link/${encodeURIComponent(link)}/buffer`;

export const waiting = {
  page: (path: string, query: { limit: number; cursor: string | undefined; payload: "none" | "base64" }, o: Call) => call<WaitingPage>(path, { ...o, query }),
  summary: (path: string, query: { limit: number; levels: string }, o: Call) => call<WaitingSummary>(`${path}/topics`, { ...o, query }),
};
