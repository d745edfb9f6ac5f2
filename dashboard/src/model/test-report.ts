/** The answer of a connection test, as the stages that everybody sees. */
import type { Reason, TestReport } from "../api/types";

/** Name and TLS are stages only where the server names them. */
export const STAGES = ["tcp", "connack", "suback", "handshake"] as const;

export interface Stage {
  step: string;
  state: "done" | "failed" | "skipped" | "waiting";
  ms?: number;
}

/** An MQTT link has no handshake, and subscribes to its own topics. */
export function stages(report: TestReport | undefined, protocol?: unknown): Stage[] {
  if (protocol === "http") return allStages(report, ["tcp", "request"]);
  if (protocol === "kafka") return allStages(report, ["tcp", "login", "topic"]);
  if (protocol !== "mqtt") return allStages(report);
  return allStages(report).flatMap((one) => (one.step === "handshake" ? [] : [one.step === "suback" ? { ...one, step: "subscription" } : one]));
}

function allStages(report: TestReport | undefined, steps: readonly string[] = STAGES): Stage[] {
  if (!report) return steps.map((step) => ({ step, state: "waiting" }));
  const told: Stage[] = report.steps.map((one) => ({
    step: one.step,
    state: one.ok ? "done" : "failed",
    ...(one.took_ms === undefined ? {} : { ms: one.took_ms }),
  }));
  const rest = report.ok ? [] : steps.filter((step) => !told.some((one) => one.step === step));
  return [...told, ...rest.map((step): Stage => ({ step, state: "skipped" }))];
}

/** `message` ends with the advice, which is told alone too. */
export function reasonOf(report: TestReport): Reason | undefined {
  const { reason: code, message = "", advice = "" } = report;
  if (!code) return undefined;
  if (advice === "" || !message.endsWith(advice)) return { code, message };
  return { code, message: message.slice(0, -advice.length).trim(), advice };
}
