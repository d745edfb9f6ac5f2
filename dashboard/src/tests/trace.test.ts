import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import type { TraceEvent } from "../api/traces";
import { lang } from "../i18n";
import { CAUSES, sayStep, STEPS } from "../i18n/trace-steps";
import { hasProblem, microsBetween, timelines, toneOf } from "../model/trace";

const step = (seconds: string, event: string, more: Partial<TraceEvent> = {}): TraceEvent => ({ time: `2026-01-02T03:04:${seconds}Z`, cluster: "eu", node: "n1@h", event, text: event, ...more });

test("steps that arrive late join their message in the order of their times", () => {
  const events = [step("01.000900", "received", { message_id: "a" }), step("02.000000", "connected"), step("03.000000", "sent", { message_id: "a" }), step("01.002100", "dropped", { message_id: "a" })];
  const all = timelines(events);
  expect(all.map(({ steps }) => steps.map(({ event }) => event))).toEqual([["connected"], ["received", "dropped", "sent"]]);
  expect(all.map(hasProblem)).toEqual([false, true]);
  expect(microsBetween(step("01.000900", ""), step("01.002100", ""))).toBe(1200);
});

test("every step and cause of the server is translated", () => {
  const found = (file: string, pattern: RegExp) => [...new Set([...readFileSync(file, "utf8").matchAll(pattern)].map((match) => match[1] ?? ""))];
  const kinds = found("../api/src/handlers/traces/words.rs", /^ +Kind::(\w+)/gm).map((name) => name.replace(/(?<=.)[A-Z]/g, "_$&").toLowerCase());
  expect([...Object.keys(STEPS), "unknown"].sort()).toEqual(kinds.sort());
  expect(Object.keys(CAUSES).sort()).toEqual(found("../common/trace/src/cause.rs", /^ +\w+ = "(\w+)",/gm).sort());
});

test("a step from a newer remote keeps its English text in Chinese", () => {
  lang.value = "zh";
  const said = [step("01.000000", "constructor"), step("01.000000", "dropped", { clientid: "{link}", cause: "toString" })].map(sayStep);
  lang.value = "en";
  expect(said).toEqual(["constructor", "发给 {link} 时丢弃：toString"]);
});

test("an acknowledgement without a subscriber is a problem, and a normal end of a will is none", () => {
  const tone = (event: string, cause?: string) => toneOf(step("01.000000", event, cause ? { cause } : {}));
  expect([tone("sent"), tone("sent", "remote_unmatched")]).toEqual(["good", "warn"]);
  expect([tone("will_dropped", "normal"), tone("will_dropped", "superseded")]).toEqual(["off", "warn"]);
  expect([tone("connect_failed", "tls_failed"), tone("not_sent", "link_disabled")]).toEqual(["bad", "warn"]);
});

test("Chinese steps say whom they concern", () => {
  const say = (event: string, more: Partial<TraceEvent>) => sayStep(step("01.000000", event, more));
  lang.value = "zh";
  const said = [say("connect_failed", { cause: "tls_failed" }), say("not_sent", { clientid: "a", link: "eu" }), say("not_sent", { clientid: "a" }), say("denied", { clientid: "a", cause: "may_not_receive" })];
  lang.value = "en";
  expect(said).toEqual(["一个连接未能建立：TLS 握手失败", "未发往 eu", "未发给 a", "拒绝投递给 a：授权规则不允许该客户端接收此主题"]);
});
