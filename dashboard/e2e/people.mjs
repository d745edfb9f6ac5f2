// Two people at one browser, and what each role may read. Also the import of users and the reset of a password.
import assert from "node:assert/strict";
import { checkAxe, download, logIn, openPage } from "./browser.mjs";
import { client, controls, eventually, step } from "./tools.mjs";

const USERS = "/authentication/password_based:built_in_database/users";
const READING = '{"id":9007199254740993,"unit":"°C"}';

export async function people(stage) {
  const { browser, A, restA, password } = stage;
  for (const [username, role] of [["pia", "administrator"], ["val", "viewer"]]) await restA("POST", "/users", { username, password, role });
  await restA("POST", "/publish", { topic: "people/t", payload: READING, retain: true, qos: 1, properties: { content_type: "application/json", user_properties: { site: "north" } } });
  const shared = await openPage(browser, A);
  shared.expectRefusal("/api/v5/", 401);
  for (const part of [nextUser, payloads, changedRole, resetPassword, importUsers]) await part({ ...stage, shared });
  await shared.context().close();
  for (const path of ["/users/pia", "/users/val", "/api_key/pias", "/retainer/message/people%2Ft", `${USERS}/pump-1`, `${USERS}/pump-2`]) await restA("DELETE", path);
}

/** Logs in on the form that is shown, without loading the page again. */
async function logInHere(page, username, password) {
  await page.locator(".login-card input[autocomplete=username]").fill(username);
  await page.locator(".login-card input[autocomplete=current-password]").fill(password);
  await page.keyboard.press("Enter");
  await controls(page).see(".user-name", username);
}

async function nextUser({ shared, A, restA, password }) {
  const { see, fill, button, confirmed } = controls(shared);
  step("a page outlasts a login only for the same user");
  await logIn(shared, A, "pia", password, "/api-keys");
  await button("Create").click();
  await fill({ name: "pias" });
  await confirmed("Save");
  await see("dialog", "will not be shown again");
  const secret = await shared.locator("dialog pre").last().innerText();
  const endLogin = async () => {
    await restA("POST", "/logout", { username: "pia" });
    await see(".login-over");
    assert.equal(await shared.locator(".frame h1").isVisible(), false);
  };
  await endLogin();
  await logInHere(shared, "pia", password);
  await see("dialog", secret);
  await endLogin();
  await logInHere(shared, "val", password);
  assert.ok(!(await shared.content()).includes(secret));
  assert.equal(await shared.locator("dialog").count(), 0);
}

async function payloads({ page, shared, A }) {
  step("only an administrator reads a retained payload, as JSON, text or hex, and that is audited");
  for (const one of [shared, page]) {
    await one.goto(`${A}/retained?search=people/t`);
    await controls(one).button("View people/t").click();
  }
  await controls(shared).see("dialog", "Only administrators can see payloads");
  const { see, button, confirmed, menu } = controls(page);
  await see("dialog .facts", /application\/json.*site = north/);
  await see("dialog .payload", '"id": 9007199254740993,');
  await button("Text").click();
  await see("dialog .payload", READING);
  await button("Hex").click();
  await see("dialog .payload", "7b 22 69 64");
  await checkAxe(page, "payload as hex");
  const file = await download(page);
  assert.deepEqual([file.name, file.content.toString()], ["people_t.json", READING]);
  await confirmed("Close");
  await menu("Audit Log");
  await see("tr", /admin.*GET \/retainer\/message\/people%2Ft/s);
}

async function changedRole({ shared, restA }) {
  const { see, gone } = controls(shared);
  step("a changed role shows in an open login");
  await restA("PUT", "/users/val", { role: "administrator" });
  await see("dialog .payload", "9007199254740993");
  await restA("PUT", "/users/val", { role: "viewer" });
  await gone("dialog .payload");
  await see(".user-role", "Viewer");
}

async function resetPassword({ page, shared }) {
  const { menu, button, fill, confirmed, toast } = controls(page);
  step("a reset of a password ends the user's login, and the user is asked to replace it");
  await menu("Web UI Users");
  await button("Reset password val").click();
  await fill({ next: "from a reset", again: "from a reset" });
  await confirmed("Reset password");
  await toast("Password changed");
  await logInHere(shared, "val", "from a reset");
  await controls(shared).see("dialog", "set by an administrator");
}

async function importUsers({ page, restA, A2_MQTT }) {
  const { see, menu, button, field, confirmed, toast } = controls(page);
  step("an import lists the errors of a file first, and its audit record names the users");
  const choose = (rows) => field("file").setInputFiles({ name: "users.csv", mimeType: "text/csv", buffer: Buffer.from(`user_id,password,is_superuser\n${rows}`) });
  await menu("MQTT Users");
  await button("Import").click();
  await choose("pump-1,one,\npump-2,,\npump-1,again,\n");
  await see("dialog .payload", /line 3: password is missing.*line 4: duplicate/s);
  assert.ok(await page.locator("dialog footer button").isDisabled());
  await checkAxe(page, "import of users");
  await choose("pump-1,one,\npump-2,two,true\n");
  await see("dialog .facts", /New users2.*Superusers1/);
  await restA("POST", "/authentication/password_based:built_in_database/users", { user_id: "pump-1", password: "theirs" });
  page.expectRefusal("/import_users", 412);
  await confirmed("Import");
  await see("dialog .complaint", "since the preview");
  await see("dialog .facts", /New users1.*replace1/);
  await confirmed("Import");
  await toast("2 users imported");
  await see(".vrow", "pump-2");
  await eventually(async () => (await client(A2_MQTT, "pump", { username: "pump-2", password: "two" })).end());
  await menu("Audit Log");
  await see("tr", /import_users.*"superusers": \[\s*"pump-2"/s);
}
