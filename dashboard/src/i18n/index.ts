/** Translations in English and Chinese. A key that is missing from one language is a compile error. */
import { signal } from "@preact/signals";
import { isolated } from "../model/visible";
import { en } from "./en";
import { zh } from "./zh";

export type Lang = "en" | "zh";
export const LANGUAGES: readonly Lang[] = ["en", "zh"];
export type Key = keyof typeof en;
export type Params = Record<string, string | number>;

export const lang = signal<Lang>("en");
const tables: Record<Lang, Record<Key, string>> = { en, zh };

const PLURAL = /\{(\w+):((?:[^{}/]|\{\w+\})*)\/((?:[^{}]|\{\w+\})*)\}/g;

/** Fills in a text: `{name}` inserts a parameter, and `{name:one/many}` chooses a form by whether it is 1. */
export function fill(text: string, params: Params = {}): string {
  const chosen = text.replace(PLURAL, (_, name: string, one: string, many: string) => (Number(params[name]) === 1 ? one : many));
  return chosen.replace(/\{(\w+)\}/g, (whole, name: string) => {
    const value = params[name];
    if (value === undefined) return whole;
    return typeof value === "number" && value >= 10_000 ? value.toLocaleString("en-US") : isolated(String(value));
  });
}

export function t(key: Key, params?: Params): string {
  return fill(tables[lang.value][key], params);
}

export function isKey(text: string): text is Key {
  return Object.hasOwn(en, text);
}

/** Translates a code from the server by the key `prefix.code`. Returns `otherwise` for an unknown code. */
export function word(prefix: string, code: string, otherwise: string = code): string {
  const key = `${prefix}.${code}`;
  return isKey(key) ? t(key) : otherwise;
}
