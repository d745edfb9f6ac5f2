/** The login session, shared by all tabs of this browser. The server expires idle logins. */
import { computed, signal } from "@preact/signals";
import type { LoginAnswer } from "../api/types";
import { root } from "../root";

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

/** Applies logins and logouts of other tabs. An expired login stores "null", whereas a logout removes the key. */
export function followOtherTabs(): void {
  addEventListener("storage", (event) => {
    if (event.key !== KEY && event.key !== null) return;
    const now = stored();
    expired.value = event.newValue === "null" && (session.value !== null || expired.value);
    session.value = now;
  });
}

export function startSession(answer: LoginAnswer): void {
  const value = { username: answer.username, token: answer.token, role: answer.role };
  passwordDialog.value = answer.password_generated ? "generated" : null;
  keep(value);
  session.value = value;
  expired.value = false;
}

export function expireSession(): void {
  // Clear the stored session only if it is this one; another tab may just have logged in again.
  if (stored()?.token === session.value?.token) keep(null);
  expired.value = session.value !== null || expired.value;
  session.value = null;
}

export function endSession(): void {
  keep();
  session.value = null;
  expired.value = false;
}
