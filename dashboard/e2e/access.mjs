// Changes logins, users, API keys and rules in the UI, and checks that each change takes effect.
import assert from "node:assert/strict";
import { checkAxe, logIn, openPage } from "./browser.mjs";
import { checkFirstPaint } from "./paint.mjs";
import { client, controls, eventually, rest, step } from "./tools.mjs";

export async function firstLogin(stage) {
  const { page, westPage, A, B, password, generated } = stage;
  step("login fails with a wrong password and succeeds with the correct one");
  page.expectRefusal("/api/v5/login", 401);
  await page.goto(A);
  await page.locator("input[autocomplete=username]").fill("admin");
  await page.locator("input[autocomplete=current-password]").fill("not the password");
  await page.keyboard.press("Enter");
  await page.locator(".complaint").waitFor();
  await checkAxe(page, "login");
  await logIn(page, A, "admin", password);
  await checkFirstPaint(page, A);

  step("a generated password is changed at the first login");
  assert.equal(await page.locator("dialog").count(), 0, "a configured password must not prompt for a change");
  const { see, fill, confirmed, toast } = controls(westPage);
  await logIn(westPage, B, "admin", generated);
  await see("dialog", "was generated at first start");
  westPage.expectRefusal("/change_pwd", 400);
  // A background poll may get a 401 between the password change and the new login.
  westPage.expectRefusal("/api/v5/", 401);
  await fill({ old: "not that one", next: password, again: password });
  await confirmed("Save");
  await see(".complaint", "current password is incorrect");
  await checkAxe(westPage, "change my password");
  await fill({ old: generated });
  await confirmed("Save");
  await toast("Password changed");
  await assert.rejects(rest(B, generated), /401/);
  [stage.restA, stage.restB] = [await rest(A, password), await eventually(() => rest(B, password))];
  assert.equal((await stage.restB("POST", "/login", { username: "admin", password })).password_generated, false);
}

export async function access(stage) {
  await stage.page.goto(`${stage.A}/api-keys`);
  for (const part of [keys, mqttUsers, rules]) await part(stage);
}

async function keys({ page, A, restA }) {
  const { see, gone, fill, field, button, confirmed } = controls(page);
  step("an API key works until it is disabled");
  await button("Create").click();
  await fill({ name: "ci", day: "2099-01-31" });
  await confirmed("Save");
  await see("dialog", "will not be shown again");
  await checkAxe(page, "new key");
  const authorization = `Basic ${btoa((await page.locator("dialog pre").allInnerTexts()).join(":"))}`;
  const answers = (status) => eventually(async () => assert.equal((await fetch(`${A}/api/v5/nodes`, { headers: { authorization } })).status, status));
  await confirmed("Done");
  await answers(200);
  await button("Edit ci").click();
  await field("role").selectOption("publisher");
  await confirmed("Save");
  await see("tr", /Publisher2099-01-31 23:59:59/);
  await answers(403);
  await page.getByRole("switch", { name: "Enable ci" }).click();
  await answers(401);
  await page.getByRole("switch", { name: "Enable ci", checked: false }).waitFor();
  await button("Delete ci").click();
  await confirmed("Delete");
  await gone("tbody tr");
  await restA("POST", "/api_key", { name: "prometheus", role: "viewer", desc: "Scrapes the metrics" });
}

async function mqttUsers({ page, A2_MQTT }) {
  const { see, gone, fill, button, confirmed, menu } = controls(page);
  step("an MQTT user can connect to another node, but only with the current password");
  const name = "fleet/车 1";
  const connect = async (password) => (await client(A2_MQTT, "van", { username: name, password })).end();
  await menu("MQTT Users");
  await button("Create").click();
  await fill({ user_id: name, password: "first password" });
  await confirmed("Save");
  await see(".vrow", name);
  await eventually(() => connect("first password"));
  await checkAxe(page, "MQTT users");
  await button(`Edit ${name}`).click();
  await fill({ password: "second password" });
  await confirmed("Save");
  await gone("dialog");
  await eventually(() => connect("second password"));
  await assert.rejects(connect("first password"));
  await userRules(page, name, await client(A2_MQTT, "van", { username: name, password: "second password" }));
  await button(`Delete ${name}`).click();
  await confirmed("Delete");
  await gone(".vrow");
}

async function userRules(page, name, van) {
  const { see, gone, fill, field, button, confirmed, menu } = controls(page);
  step("a user's rules apply to its connected client, and an unreachable one gets a warning");
  page.expectRefusal("/rules/users/", 404);
  await button(`Rules ${name}`).click();
  await see("dialog", "No rules.");
  for (const [permission, filter] of [["allow", "depot/#"], ["deny", "depot/keys"]]) {
    await field("permission").selectOption(permission);
    await fill({ filter });
    await confirmed("Add rule");
    await see("dialog td", filter);
  }
  await see("dialog .notice", "never reached");
  await checkAxe(page, "rules of a user");
  await confirmed("Move up 2");
  await gone("dialog .notice");
  await fill({ filter: "$share/vans/jobs" });
  await confirmed("Add rule");
  await see("dialog .notice", /\$share\/vans\/jobs.*neither allows nor denies/);
  await confirmed("Delete 3");
  await gone("dialog .notice");
  await eventually(() => assert.rejects(van.subscribe("depot/keys")));
  await confirmed("Close");
  await menu("Access Rules");
  await fill({ clientid: "van", topic: "depot/keys", name });
  await button("Check").click();
  await see(".decision", `Denied · User ${name}, rule 1`);
  await button("Show rules").click();
  await confirmed("Delete 1");
  await gone("dialog td", "depot/keys");
  await eventually(() => van.subscribe("depot/keys"));
  await confirmed("Delete 1");
  await see("dialog", "No rules.");
  await confirmed("Close");
  van.end();
  await menu("MQTT Users");
}

async function rules({ page, A2_MQTT, restA }) {
  const { see, gone, fill, field, button, menu } = controls(page);
  step("a saved rule is reported by the check and enforced; a concurrent edit is not overwritten");
  await menu("Access Rules");
  page.expectRefusal("/authorization/rules", 400);
  await fill({ text: "{deny, nobody" });
  await button("Save").click();
  await see(".rules .complaint");
  const text = '%% Guests stay out.\n{deny, {clientid, "guest"}, subscribe, ["billing/#"]}.\n';
  await fill({ text });
  await button("Save").click();
  await gone("button", "Undo changes");
  await field("action").selectOption("subscribe");
  for (const [clientid, verdict] of [["owner", /Allowed/], ["guest", /Denied · Cluster rules, line 2.*billing/]]) {
    await fill({ clientid, topic: "billing/+" });
    await button("Check").click();
    await see(".decision", verdict);
  }
  await assert.rejects((await client(A2_MQTT, "guest")).subscribe("billing/+"));
  await fill({ text: "{allow, all}." });
  await restA("PUT", "/authorization/rules", { text });
  page.expectRefusal("/authorization/rules", 412);
  await button("Save").click();
  await see(".rules .conflict", "has been changed");
  await button("Undo changes").click();
}

export async function viewer({ page, browser, A, password }) {
  const admin = controls(page);
  step("a new viewer has read-only access; tabs share login and logout");
  await page.goto(`${A}/users`);
  await admin.button("Create").click();
  await admin.fill({ username: "ann", password });
  await admin.confirmed("Save");
  await admin.see("tr", "annViewer");
  const ann = await openPage(browser, A);
  const { button, menu, see } = controls(ann);
  await logIn(ann, A, "ann", password, "/cluster-linking");
  for (const control of [ann.getByRole("switch").first(), button("Create")]) {
    assert.match(await ann.locator(`#${await control.getAttribute("aria-describedby")}`).textContent(), /read-only/);
    await control.click({ force: true });
    assert.equal(await ann.locator("dialog, form").count(), 0);
  }
  await checkAxe(ann, "viewer");
  await menu("Publish & Subscribe");
  const { token } = JSON.parse(await ann.evaluate(() => localStorage.getItem("spanmq.session")));
  for (const action of ["Publish", "Subscribe"]) {
    assert.ok(await button(action).isDisabled());
    const answer = await fetch(`${A}/api/v5/console/${action.toLowerCase()}`, { method: "POST", headers: { authorization: `Bearer ${token}` } });
    assert.equal(answer.status, 403);
  }
  const tab = await ann.context().newPage();
  await tab.goto(`${A}/routes`);
  ann.expectRefusal("/api/v5/", 401);
  await controls(tab).button("Log out").click();
  await ann.locator(".frame").waitFor({ state: "detached" });
  await see(".login-card");
  step("an administrator ends the login of another user");
  await tab.close();
  await logIn(ann, A, "ann", password, "/routes");
  await page.reload();
  await admin.button("End logins of ann").click();
  await admin.confirmed("End logins");
  await see(".login-card");
  await ann.context().close();
  await admin.button("Edit ann").click();
  await admin.field("role").selectOption("administrator");
  await admin.confirmed("Save");
  await admin.see("tr", "annAdministrator");
  await admin.button("Delete ann").click();
  await admin.confirmed("Delete");
  await admin.gone("tr", "annAdministrator");
}
