/** The forms in which a whole payload can be read. */
import { readable, SHOWN_MAX } from "./messages";

export type PayloadForm = "json" | "text" | "hex";

/** Deeper levels of JSON are not indented further, which limits the size of the result. */
const INDENT_MAX = 20;

export const bytesOf = (base64: string) => Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));

/** Changes only white space. Parsing and printing would round large numbers and drop repeated keys. */
function indented(json: string): string {
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  return json.replace(/"(?:\\.|[^"\\])*"?|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return (depth++, token + line());
    if (token === "}" || token === "]") return (depth--, line() + token);
    return token === "," ? token + line() : token === ":" ? ": " : token.trim();
  });
}

/** Lines of 16 bytes, each with its offset and its ASCII characters. */
function hexLines(bytes: Uint8Array): string {
  const hex = (value: number, digits: number) => value.toString(16).padStart(digits, "0");
  return Array.from({ length: Math.ceil(bytes.length / 16) }, (_, row) => {
    const part = [...bytes.subarray(row * 16, row * 16 + 16)];
    const text = String.fromCharCode(...part).replace(/[^ -~]/g, ".");
    return `${hex(row * 16, 4)}  ${part.map((byte) => hex(byte, 2)).join(" ").padEnd(47)}  ${text}`;
  }).join("\n");
}

/** The beginning of a payload in each form that it has, and the form that suits it best. */
export function formsOf(base64: string): { best: PayloadForm; shown: number; json?: string; text: string; hex: string } {
  const bytes = bytesOf(base64);
  const start = bytes.subarray(0, SHOWN_MAX);
  const forms = { shown: start.length, text: new TextDecoder().decode(start, { stream: start.length < bytes.length }), hex: hexLines(start) };
  if (readable(base64, bytes.length).hex) return { ...forms, best: "hex" };
  try {
    JSON.parse(new TextDecoder().decode(bytes));
    return { ...forms, best: "json", json: indented(forms.text) };
  } catch {
    return { ...forms, best: "text" };
  }
}
