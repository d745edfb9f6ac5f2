/** REST calls and types for traces. */
import { call } from "./client";
import type { Call } from "./endpoints";

export interface Trace {
  id: string;
  clientid?: string;
  topic?: string;
  ip?: string;
  started_at: string;
  ends_at: string;
  running: boolean;
  started_by: string;
}

export interface TraceEvent {
  time: string;
  cluster: string;
  node: string;
  event: string;
  cause?: string;
  detail?: string;
  /** The whole step in English. */
  text: string;
  message_id?: string;
  topic?: string;
  clientid?: string;
  link?: string;
  ends_trace?: boolean;
  qos?: number;
  payload_bytes?: number;
  payload?: string;
  payload_encoding?: "plain" | "base64";
}

export interface TraceRemote {
  name: string;
  status: string;
}

export interface TraceEvents {
  trace: Trace;
  data: TraceEvent[];
  cursor: string;
  more: boolean;
  dropped: number;
  remotes: TraceRemote[];
  remotes_omitted: number;
  /** The nodes that have lost their earlier events. */
  restarted: string[];
}

const path = (id: string) => `/traces/${encodeURIComponent(id)}`;

export const traces = {
  list: (o: Call) => call<Trace[]>("/traces", o),
  start: (body: Record<string, unknown>) => call<TraceEvents>("/traces", { method: "POST", body, query: { exact: true } }),
  read: (id: string, cursor: string | undefined, o: Call) => call<TraceEvents>(path(id), { ...o, query: { cursor } }),
  remove: (id: string) => call<void>(path(id), { method: "DELETE" }),
  filePath: (id: string) => `${path(id)}/download`,
};
