/** The login session, shared by all tabs of this browser. The server expires idle logins. */
import { batch, computed, signal } from "@preact/signals";
import type { LoginAnswer } from "../api/types";
import { t, word } from "../i18n";
import { root } from "../root";
import { toast, toasts } from "./toasts";

export interface Session {
  username: string;
  role: string;
  token: string;
}

// Include the base path in the storage key, because one proxy may serve several clusters under different paths.
const KEY = root === "/" ? "spanmq.session" : `spanmq.session ${root}`;

function stored(): Session | null {
  try {
    const value = JSON.parse(localStorage.getItem(KEY) ?? "null") as Partial<Session> | null;
    const whole = value && [value.username, value.role, value.token].every((v) => typeof v === "string");
    return whole ? (value as Session) : null;
  } catch {
    return null;
  }
}

function keep(value?: Session | null): void {
  try {
    if (value !== undefined) localStorage.setItem(KEY, JSON.stringify(value));
    else localStorage.removeItem(KEY);
  } catch {
    // Without storage, the login still works until the next reload.
  }
}

export const session = signal<Session | null>(stored());
/** True if the login expired while a page was open. The page then stays behind the login form. */
export const expired = signal(false);
/** Only administrators may make changes. The server enforces this; the UI only disables the controls. */
export const mayWrite = computed(() => session.value?.role === "administrator");

/** Why the change-password dialog is open, or `null` if it is closed. */
export const passwordDialog = signal<"generated" | "wanted" | null>(null);

/**
 * Changes when the page passes to another person. All that the previous one has seen, typed or requested is tied to
 * this number, and ends with it.
 */
export const visit = signal(0);
/** The login that the page's content belongs to. It outlasts an expiry. */
let owner = session.peek();

/** Every change of the session passes through here. Only the same user with the same role gets an expired page back. */
function adopt(next: Session | null, isExpired = false): void {
  const isSame = next ? next.token === owner?.token || (next.username === owner?.username && next.role === owner.role) : isExpired;
  batch(() => {
    if (!isSame) {
      visit.value += 1;
      passwordDialog.value = null;
    }
    if (!isSame || !next) toasts.value = [];
    owner = next ?? (isSame ? owner : null);
    session.value = next;
    expired.value = !next && owner !== null;
  });
}

/** Applies logins and logouts of other tabs. An expired login stores "null", whereas a logout removes the key. */
export function followOtherTabs(): void {
  addEventListener("storage", (event) => {
    if (event.key === KEY || event.key === null) adopt(stored(), event.newValue === "null");
  });
  // A page that the Back button restores has missed those events.
  addEventListener("pageshow", (event) => {
    if (event.persisted) adopt(stored(), session.value === null);
  });
}

export function startSession(answer: LoginAnswer): void {
  const value = { username: answer.username, token: answer.token, role: answer.role };
  keep(value);
  adopt(value);
  passwordDialog.value = answer.password_generated ? "generated" : null;
}

/** Applies the role that a response reports for `token`. */
export function learnRole(token: string | undefined, role: string | null): void {
  const now = session.peek();
  if (!now || !role || now.token !== token || now.role === role) return;
  if (stored()?.token === token) keep({ ...now, role });
  adopt({ ...now, role });
  toast("good", t("role.changed", { role: word("role", role) }));
}

export function expireSession(): void {
  // Clear the stored session only if it is this one; another tab may just have logged in again.
  if (stored()?.token === session.value?.token) keep(null);
  adopt(null, true);
}

export function endSession(): void {
  keep();
  adopt(null);
}
