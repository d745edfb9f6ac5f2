/** The browser's part of single sign-on. The pending login is stored in this tab, so any node can complete it. */
import { signal } from "@preact/signals";
import { access } from "../api/access";
import { t } from "../i18n";
import { at, root } from "../root";
import { go } from "../router";
import { sayError } from "../ui/say";
import { expired, startSession } from "./session";

const KEY = `spanmq.oidc ${root}`;
/**
 * Set in `localStorage` once the provider has named a user. Its session outlasts ours, however that ends, and would
 * let the next person in as the previous one.
 */
const USED = `${KEY} used`;
const CALLBACK = at("/login/callback");

interface Pending {
  state: string;
  verifier: string;
  /** The URL to return to after the login. */
  back: string;
  isForOtherTab: boolean;
}

export const sso = signal({ busy: false, problem: "" });

export async function startOidc(): Promise<void> {
  sso.value = { busy: true, problem: "" };
  try {
    const started = await access.startOidc(location.origin + CALLBACK);
    const pending: Pending = { state: started.state, verifier: started.code_verifier, back: location.href, isForOtherTab: expired.value };
    sessionStorage.setItem(KEY, JSON.stringify(pending));
    const url = started.url + (localStorage.getItem(USED) ? "&prompt=login" : "");
    // An expired page may have unsaved input, so another tab logs in for it. That tab gets a copy of `sessionStorage`.
    const tab = expired.value ? open(url) : null;
    if (tab) tab.opener = null;
    else location.assign(url);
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
  localStorage.setItem(USED, "1");
  startSession(await access.finishOidc({ authorization_code: code, code_verifier: pending.verifier, redirect_uri: location.origin + CALLBACK }));
  if (pending.isForOtherTab) close();
  return "";
}
