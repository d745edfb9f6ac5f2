/** The browser's part of single sign-on. The pending login is stored in this tab, so any node can complete it. */
import { signal } from "@preact/signals";
import { access } from "../api/access";
import { t } from "../i18n";
import { at, root } from "../root";
import { go } from "../router";
import { sayError } from "../ui/say";
import { startSession } from "./session";

const KEY = `spanmq.oidc ${root}`;
/** Set in `localStorage` from a logout until the next single sign-on. */
const LEFT = `${KEY} left`;
const CALLBACK = at("/login/callback");

interface Pending {
  state: string;
  verifier: string;
  /** The URL to return to after the login. */
  back: string;
}

export const sso = signal({ busy: false, problem: "" });

/** The provider's own session outlasts a logout, and would let the next person in as the previous one. */
export function askProviderAgain(): void {
  try {
    localStorage.setItem(LEFT, "1");
  } catch {
    // Without storage, single sign-on does not work at all.
  }
}

export async function startOidc(): Promise<void> {
  sso.value = { busy: true, problem: "" };
  try {
    const started = await access.startOidc(location.origin + CALLBACK);
    const pending: Pending = { state: started.state, verifier: started.code_verifier, back: location.href };
    sessionStorage.setItem(KEY, JSON.stringify(pending));
    location.assign(started.url + (localStorage.getItem(LEFT) ? "&prompt=login" : ""));
    // Clear the busy state, because the Back button may restore this page from the browser's cache.
    sso.value = { busy: false, problem: "" };
  } catch (error) {
    sso.value = { busy: false, problem: sayError(error) };
  }
}

/** Completes the login if the identity provider has just redirected to the callback URL. */
export async function finishOidc(): Promise<void> {
  if (location.pathname !== CALLBACK) return;
  sso.value = { busy: true, problem: "" };
  sso.value = { busy: false, problem: await redeem(new URLSearchParams(location.search)).catch(sayError) };
}

/** Exchanges the authorization code for a session. Returns an error text, or an empty string on success. */
async function redeem(answer: URLSearchParams): Promise<string> {
  const pending = JSON.parse(sessionStorage.getItem(KEY) ?? "null") as Pending | null;
  sessionStorage.removeItem(KEY);
  // Remove the authorization code from the address bar and the history immediately.
  go(pending?.back ?? root, "replace");
  if (!pending || pending.state !== answer.get("state")) return t("sso.state");
  const code = answer.get("code");
  if (!code) return t("sso.refused", { detail: answer.get("error_description") ?? answer.get("error") ?? "" });
  startSession(await access.finishOidc({ authorization_code: code, code_verifier: pending.verifier, redirect_uri: location.origin + CALLBACK }));
  localStorage.removeItem(LEFT);
  return "";
}
