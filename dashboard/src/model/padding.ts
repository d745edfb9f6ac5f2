/** Spaces and invisible characters around a name, which usually come from pasting. The server refuses the same ones. */
const PADDING = /[\s\x85\u200b-\u200f\u2060]/;

export function unpadded(name: string): string {
  const isText = name.split("").map((char) => !PADDING.test(char));
  return name.slice(Math.max(isText.indexOf(true), 0), isText.lastIndexOf(true) + 1);
}
