/** Turns form errors and failed requests into sentences in the user's language. */
import { Refusal, Unreachable } from "../api/client";
import { isKey, t, type Key, type Params } from "../i18n";
import { sayRefusal, withLabels } from "../i18n/controls";
import { describe } from "../i18n/reasons";
import { complaints, type Complaint } from "../model/refusal";

/** Translates a form error. A parameter that begins with `@` is a translation key and is translated too. */
export function say(complaint: Complaint): string {
  const params: Params = {};
  for (const [name, value] of Object.entries(complaint.params)) {
    const key = typeof value === "string" && value.startsWith("@") ? value.slice(1) : "";
    params[name] = isKey(key) ? t(key) : value;
  }
  const text = t(complaint.key, params);
  return complaint.key === "refusal.other" ? withLabels(text) : text;
}

/** Error codes whose text does not depend on the request. */
const CODES: Record<string, Key> = {
  ALREADY_EXISTS: "error.exists",
  PRECONDITION_FAILED: "error.changed",
  BAD_USERNAME_OR_PWD: "password.wrong",
  TOO_MANY_REQUESTS: "error.too_many",
  SUBSCRIPTION_REFUSED: "console.refused",
  OIDC_UNAVAILABLE: "sso.unavailable",
  OIDC_REFUSED: "sso.refused",
  OIDC_NO_ROLE: "sso.no_role",
};

/**
 * Explains a rejected invitation, given `code: English text`. Only `invitation_*` codes are translated, because for
 * other codes the server's text is the only one that names the hub's address.
 */
function notAccepted(text: string): string {
  const [, code = "", message = text] = /^(\w+): (.*)$/s.exec(text) ?? [];
  if (!code.startsWith("invitation_")) return message;
  const { sentence, advice } = describe({ code, message: "" });
  return `${sentence} ${advice}`;
}

/** `fields` are those of the form that was sent. A refusal that begins with the name of one shows its label. */
export function sayError(error: unknown, fields: readonly { name: string; label: Key }[] = []): string {
  if (error instanceof Unreachable) return error.slow ? t("error.slow") : t("offline.short") + (error.isWrite ? ` ${t("doubt.outcome")}` : "");
  if (error instanceof Refusal) {
    if (error.message.startsWith("This is the last administrator")) return t("users.last");
    const own = sayRefusal(error.message);
    if (own) return own;
    const [, name, rest] = /^(\w+)(?:\[\d+\])?: (.*)/s.exec(error.message) ?? [];
    const field = fields.find((one) => one.name === name);
    if (field) return `${t(field.label)}: ${rest}`;
    if (error.code === "NOT_ACCEPTED") return notAccepted(error.message);
    const known = CODES[error.code];
    if (known) return t(known, { detail: error.message, seconds: error.retryAfter ?? 1 });
    return complaints(error.code, error.message).map(say).join(" ");
  }
  return t("error.unexpected", { detail: String(error) });
}
