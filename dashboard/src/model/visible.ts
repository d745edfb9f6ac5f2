/** Users' text must not hide characters, or change the direction of the text around it. */

/** Control characters except tab and line ends, and those that steer the direction or have no width. */
const HIDDEN = "\\0-\\x08\\x0b\\x0c\\x0e-\\x1f\\x7f-\\x9f\\u061c\\u200b\\u200e\\u200f\\u2028-\\u202e\\u2060-\\u206f\\ufeff";
const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc]/;
/** What `isolated` has made, or one hidden character. */
const FOUND = new RegExp(`\\u2068[^${HIDDEN}]*\\u2069|[${HIDDEN}]`, "g");

const named = (char: string) => `<U+${char.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0")}>`;

/** The text with the code of each hidden character in its place. */
export function visible(text: string): string {
  return text.replace(FOUND, (found) => (RIGHT_TO_LEFT.test(found) && found.length > 1 ? found : found.replace(new RegExp(`[${HIDDEN}]`, "g"), named)));
}

/** A text to put into a sentence. */
export const isolated = (text: string): string => (RIGHT_TO_LEFT.test(text) ? `\u2068${visible(text)}\u2069` : text);
