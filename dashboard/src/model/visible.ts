/** Keeps user-supplied text from hiding characters or changing the direction of the text around it. */

/** Control characters (except tab and line breaks), bidirectional controls and zero-width characters. */
const HIDDEN = "\\0-\\x08\\x0b\\x0c\\x0e-\\x1f\\x7f-\\x9f\\u061c\\u200b\\u200e\\u200f\\u2028-\\u202e\\u2060-\\u206f\\ufeff";
const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc]/;
/** Matches a span that `isolated` has wrapped, or a single hidden character. */
const FOUND = new RegExp(`\\u2068[^${HIDDEN}]*\\u2069|[${HIDDEN}]`, "g");

const named = (char: string) => `<U+${char.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0")}>`;

/** Replaces each hidden character with its code point, such as `<U+200B>`. */
export function visible(text: string): string {
  return text.replace(FOUND, (found) => (RIGHT_TO_LEFT.test(found) && found.length > 1 ? found : found.replace(new RegExp(`[${HIDDEN}]`, "g"), named)));
}

/** Wraps right-to-left text in Unicode isolates, so that it can be embedded in a sentence. */
export const isolated = (text: string): string => (RIGHT_TO_LEFT.test(text) ? `\u2068${visible(text)}\u2069` : text);
