// Tests single sign-on against a real OpenID provider over HTTPS. A load balancer serves the web UI under a path
// prefix, and sends the start and the end of a login to different nodes.
import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import { join } from "node:path";
import Provider from "oidc-provider";
import { proxy } from "./below.mjs";
import { openPage } from "./browser.mjs";
import { controls, serve, step } from "./tools.mjs";

/** A client secret with characters that break HTTP Basic authentication unless they are encoded. */
const SECRET = `a+b:c%d/${crypto.randomUUID()}`;
/**
 * Groups per account, which the provider returns only from its user info endpoint. The account `admin` must not be
 * confused with SpanMQ's built-in `admin`.
 */
const GROUPS = { olga: ["staff", "mq-admins"], admin: "staff", guest: ["visitors"] };

function configuration(redirect) {
  return {
    clients: [{ client_id: "spanmq", client_secret: SECRET, redirect_uris: [redirect] }],
    claims: { profile: ["preferred_username"], groups: ["groups"] },
    findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id, preferred_username: id, groups: GROUPS[id] }) }),
    features: { devInteractions: { enabled: false } },
    jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
    cookies: { keys: [SECRET] },
    ttl: { AccessToken: 600, AuthorizationCode: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
  };
}

/** The provider's login page: one link per account. */
async function interact(oidc, request, response) {
  const accountId = new URL(request.url, oidc.issuer).searchParams.get("as");
  if (!accountId) {
    const links = [...Object.keys(GROUPS), "cancel"].map((name) => `<a href="?as=${name}">${name}</a>`);
    return response.writeHead(200, { "content-type": "text/html" }).end(`<link rel="icon" href="data:,">${links.join(" ")}`);
  }
  if (accountId === "cancel") return oidc.interactionFinished(request, response, { error: "access_denied" });
  const grant = new oidc.Grant({ accountId, clientId: "spanmq" });
  grant.addOIDCScope("openid profile groups");
  return oidc.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

/**
 * Starts the OpenID provider. It returns 503 until `open` is called, because nodes must be able to start without it.
 */
export async function provider(folder) {
  let oidc;
  const tls = { key: readFileSync(join(folder, "provider.key")), cert: readFileSync(join(folder, "provider.pem")) };
  const server = createServer(tls, (request, response) => {
    if (!oidc) response.writeHead(503).end("starting");
    else if (request.url.startsWith("/interaction/")) void interact(oidc, request, response);
    else void oidc.callback()(request, response);
  });
  const issuer = `https://${await serve(server)}`;
  writeFileSync(join(folder, "oidc-secret"), `${SECRET}\n`, { mode: 0o600 });
  return {
    issuer,
    open: (redirect) => (oidc = new Provider(issuer, configuration(redirect))),
    settings: `dashboard.oidc { issuer = "${issuer}/", client_id = spanmq, client_secret = "file://oidc-secret", cacertfile = "ca.pem",
      scopes = [profile, groups], administrators = [mq-admins], viewers = [staff], label = "Example ID" }`,
  };
}

export async function singleSignOn({ browser, east, sso, restA }) {
  step("single sign-on: a provider that is down, a cancelled login, no role, both roles");
  const base = await proxy((path) => `http://${east[path.endsWith("/start") ? 1 : path.endsWith("/oidc") ? 2 : 0].api}`);
  const page = await openPage(browser, base, { provider: sso.issuer });
  const { see, button } = controls(page);
  const logInAs = async (name) => {
    await page.context().clearCookies();
    await button("Log in with Example ID").click();
    await page.getByRole("link", { name }).click();
  };
  for (const status of [503, 403]) page.expectRefusal("/login/oidc", status);
  await page.goto(`${base}/audit?search=oidc`);
  await button("Log in with Example ID").click();
  await see(".complaint", /provider is unavailable.*HTTP 503/);
  sso.open(`${base}/login/callback`);
  await logInAs("cancel");
  await see(".complaint", "access_denied");
  await logInAs("guest");
  await see(".complaint", "no access to this cluster");
  const finish = page.waitForRequest((request) => request.method() === "POST" && request.url().endsWith("/login/oidc"));
  await logInAs("olga");
  await see('.user-name[title="Role: Administrator"]', "oidc:olga");
  assert.equal(page.url(), `${base}/audit?search=oidc`);
  await see("tr", "oidc:olga");

  step("an authorization code works only once, only in the tab that started the login, and is not in the audit log");
  const used = (await finish).postDataJSON();
  await assert.rejects(restA("POST", "/login/oidc", used), /401.*invalid_grant/);
  const audit = JSON.stringify(await restA("GET", "/audit"));
  assert.ok(![used.authorization_code, used.code_verifier, SECRET].some((secret) => audit.includes(secret)));
  page.expectRefusal("/api/v5/", 401);
  await endedLogin(page, base, restA);
  await button("Log out").click();
  step("after a logout, the provider asks again although it still has a session");
  await button("Log in with Example ID").click();
  await page.getByRole("link", { name: "olga" }).waitFor();
  await page.goto(`${base}/login/callback?code=x&state=y`);
  await see(".complaint", "not started in this tab");
  await logInAs("admin");
  await see(".user-name", "oidc:adminViewer");
  assert.equal(await button("Change my password").count(), 0);
  const { token } = JSON.parse(await page.evaluate(() => localStorage.getItem("spanmq.session /ops/mq/")));
  assert.equal((await fetch(`${base}/api/v5/alarms`, { method: "DELETE", headers: { authorization: `Bearer ${token}` } })).status, 403);
  await page.context().close();
  await demotion(browser, base, sso, restA);
}

async function endedLogin(page, base, restA) {
  step("after a login was ended, the provider asks again in another tab, and the page keeps its input");
  const { see, field, button } = controls(page);
  await page.goto(`${base}/rules`);
  await field("text").fill("%% unsaved");
  await restA("POST", "/logout", { username: "oidc:olga" });
  const opened = page.context().waitForEvent("page");
  await button("Log in with Example ID").click();
  const tab = await opened;
  await Promise.all([tab.waitForEvent("close"), tab.getByRole("link", { name: "olga" }).click({ noWaitAfter: true })]);
  await see(".user-name", "oidc:olga");
  assert.equal(await field("text").inputValue(), "%% unsaved");
  await button("Undo changes").click();
}

/** Logs in elsewhere after a demotion at the provider, which must end the login with the former role. */
async function demotion(browser, base, { issuer }, restA) {
  step("a single sign-on with another role ends the user's earlier logins");
  const groups = GROUPS.olga;
  for (GROUPS.olga of [groups, "staff"]) {
    const page = await openPage(browser, base, { provider: issuer });
    await page.goto(`${base}/`);
    await controls(page).button("Log in with Example ID").click();
    await page.getByRole("link", { name: "olga" }).click();
    await controls(page).see(".user-name", "oidc:olga");
    await page.context().close();
  }
  GROUPS.olga = groups;
  const logins = (await restA("GET", "/logins")).filter(({ username }) => username === "oidc:olga");
  assert.deepEqual(logins.map(({ role }) => role), ["viewer"]);
}
