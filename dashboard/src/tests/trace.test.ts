import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import type { TraceEvent } from "../api/traces";
import { lang } from "../i18n";
import { CAUSES, sayStep, STEPS } from "../i18n/trace-steps";
import { hasProblem, microsBetween, timelines } from "../model/trace";

const step = (seconds: string, event: string, more: Partial<TraceEvent> = {}): TraceEvent => ({ time: `2026-01-02T03:04:${seconds}Z`, cluster: "eu", node: "n1@h", event, text: event, ...more });

test("steps that arrive late join their message in the order of their times", () => {
  const events = [step("01.000900", "received", { message_id: "a" }), step("02.000000", "connected"), step("03.000000", "sent", { message_id: "a" }), step("01.002100", "dropped", { message_id: "a" })];
  const all = timelines(events);
  expect(all.map(({ steps }) => steps.map(({ event }) => event))).toEqual([["connected"], ["received", "dropped", "sent"]]);
  expect(all.map(hasProblem)).toEqual([false, true]);
  expect(microsBetween(step("01.000900", ""), step("01.002100", ""))).toBe(1200);
});

test("every step and cause of the server is translated", () => {
  const rust = readFileSync("../api/src/handlers/traces/words.rs", "utf8");
  const found = (pattern: RegExp) => [...new Set([...rust.matchAll(pattern)].map((match) => match[1] ?? ""))];
  const kinds = found(/^ +Kind::(\w+)/gm).map((name) => name.replace(/(?<=.)[A-Z]/g, "_$&").toLowerCase());
  expect([...Object.keys(STEPS), "unknown"].sort()).toEqual(kinds.sort());
  expect(Object.keys(CAUSES).sort()).toEqual(found(/^ +"(\w+)" => "/gm).sort());
});

test("a step from a newer remote keeps its English text in Chinese", () => {
  lang.value = "zh";
  const said = [step("01.000000", "constructor"), step("01.000000", "dropped", { clientid: "{link}", cause: "toString" })].map(sayStep);
  lang.value = "en";
  expect(said).toEqual(["constructor", "发给 {link} 时丢弃：toString"]);
});
