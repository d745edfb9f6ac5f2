/** Converts the report of a connection test to the list of stages that the UI shows. */
import type { Reason, TestReport } from "../api/types";

/** The stages that are always shown. DNS and TLS appear only if the server reports them. */
export const STAGES = ["tcp", "connack", "suback", "handshake"] as const;

export interface Stage {
  step: string;
  state: "done" | "failed" | "skipped" | "waiting";
  ms?: number;
}

/** The stages for a link's protocol. An MQTT link has no link handshake, and subscribes to its configured topics. */
export function stages(report: TestReport | undefined, protocol?: unknown): Stage[] {
  if (protocol === "http") return allStages(report, ["tcp", "request"]);
  if (protocol === "kafka") return allStages(report, ["tcp", "login", "topic"]);
  if (protocol !== "mqtt") return allStages(report);
  return allStages(report).flatMap((one) => (one.step === "handshake" ? [] : [one.step === "suback" ? { ...one, step: "subscription" } : one]));
}

function allStages(report: TestReport | undefined, steps: readonly string[] = STAGES): Stage[] {
  if (!report) return steps.map((step) => ({ step, state: "waiting" }));
  const reported: Stage[] = report.steps.map((one) => ({
    step: one.step,
    state: one.ok ? "done" : "failed",
    ...(one.took_ms === undefined ? {} : { ms: one.took_ms }),
  }));
  const rest = report.ok ? [] : steps.filter((step) => !reported.some((one) => one.step === step));
  return [...reported, ...rest.map((step): Stage => ({ step, state: "skipped" }))];
}

/** The reason for a failed test. Strips the advice from the end of `message`, because it is shown separately. */
export function reasonOf(report: TestReport): Reason | undefined {
  const { reason: code, message = "", advice = "" } = report;
  if (!code) return undefined;
  if (advice === "" || !message.endsWith(advice)) return { code, message };
  return { code, message: message.slice(0, -advice.length).trim(), advice };
}
