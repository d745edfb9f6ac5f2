/** REST calls and types for importing MQTT users, resetting passwords and reading a retained message. */
import { call } from "./client";
import { ifMatch, writeOver } from "./revisions";
import type { Retained } from "./types";

export interface ImportPreview {
  total: number;
  added: number;
  override: number;
  skipped: number;
  superusers: number;
  failed: number;
  errors: string[];
  warnings: string[];
  /** The number of users to store with each request. */
  portion: number;
  /** The revision of each portion's users. */
  revisions: number[];
}

export interface MessageProperties {
  payload_format_indicator?: number;
  content_type?: string;
  response_topic?: string;
  /** Base64. */
  correlation_data?: string;
  user_properties: { name: string; value: string }[];
}

export type WholeRetained = Retained & { properties?: MessageProperties };

function upload<T>(path: string, file: Blob, query = {}, headers = {}): Promise<T> {
  const body = new FormData();
  body.set("filename", file);
  return call<T>(`/authentication/password_based:built_in_database/import_users${path}`, { method: "POST", body, headers, query: { type: "auto", ...query } });
}

export const people = {
  previewImport: (file: Blob) => upload<ImportPreview>("/preview", file),
  importUsers: (file: Blob, skip: number, limit: number, revision?: number) => upload<{ success: number }>("", file, { skip, limit }, ifMatch(revision)),
  resetPassword: (name: string, revision: number | undefined, new_pwd: string) => writeOver<void>(revision, "POST", `/users/${encodeURIComponent(name)}/reset_pwd`, { new_pwd }),
};
