/** Validation of topics and display of payloads. */
import type { Key } from "../i18n";

/** Validates a topic name or filter, and returns the translation key of the error, if any. */
export function topicProblem(text: string, kind: "name" | "filter"): Key | undefined {
  if (text === "") return "refusal.required_field";
  if (text.includes("\0")) return "topic.null";
  if (new TextEncoder().encode(text).length > 65_535) return "refusal.topic.topic_too_long";
  if (kind === "name") return /[+#]/.test(text) ? "topic.wildcard" : undefined;
  const levels = text.split("/");
  if (levels.some((level) => level.length > 1 && /[+#]/.test(level))) return "refusal.topic.topic_invalid_char";
  return levels.slice(0, -1).includes("#") ? "refusal.topic.topic_invalid_hash" : undefined;
}

/** Maximum number of payload bytes displayed. */
export const SHOWN_MAX = 65_536;

/** Decodes a payload as text if it is printable UTF-8, or else as hex. `size` is its length before truncation. */
export function readable(base64: string, size: number): { text: string; hex: boolean; shown: number } {
  const bytes = Uint8Array.from(atob(base64).slice(0, SHOWN_MAX), (letter) => letter.charCodeAt(0));
  const shown = bytes.length;
  try {
    // Truncation may have split the last character.
    const text = new TextDecoder("utf-8", { fatal: true }).decode(bytes, { stream: shown < size });
    if (!/[\0-\x08\x0e-\x1f]/.test(text)) return { text, hex: false, shown };
  } catch {
    // Not UTF-8.
  }
  return { text: Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" "), hex: true, shown };
}
