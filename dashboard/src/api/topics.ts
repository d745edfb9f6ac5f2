/** REST calls and types for samples of the busiest topics. */
import { call } from "./client";

export type Measure = "bytes" | "messages";

/** The true counts lie between `messages` and `messages_max`, and between `bytes` and `bytes_max`. */
export interface TopicCount {
  topic: string;
  messages: number;
  bytes: number;
  messages_max: number;
  bytes_max: number;
}

export interface Direction {
  direction: "published" | "out" | "in";
  messages: number;
  bytes: number;
  exact: boolean;
  data: TopicCount[];
  other: { messages: number; bytes: number };
}

export interface Sample {
  id: string;
  state: "running" | "finished" | "abandoned";
  duration_s: number;
  elapsed_ms: number;
  link?: string;
  sort: Measure;
  directions: Direction[];
  unreachable: string[];
}

const path = (id: string) => `/topic_samples/${encodeURIComponent(id)}`;

export const samples = {
  start: (body: Record<string, unknown>) => call<Sample>("/topic_samples", { method: "POST", body }),
  read: (id: string, sort: Measure) => call<Sample>(path(id), { query: { sort } }),
  remove: (id: string) => call<void>(path(id), { method: "DELETE" }),
};
