// Two administrators edit the same things. Every edit form must notice the other's change, and keep both.
import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { createServer } from "node:http";
import { checkAxe, logIn, openPage } from "./browser.mjs";
import { client, controls, eventually, serve, step } from "./tools.mjs";

const MQTT_USER = "/authentication/password_based:built_in_database/users/shared";
const RULE_SET = "/authorization/sources/built_in_database/rules/users/shared";
const LINK = "/cluster/links/link/shared";
const [ALLOW, DENY] = ['{allow, {user, "x"}, all, ["x/#"]}.', '{deny, {user, "y"}, all, ["y/#"]}.'];

/**
 * Every form that edits something stored. One administrator enters `first` and saves, while the other has the form
 * open and then enters `second`. The notice must say `notice`, and in the end `path` must have `result`.
 */
const EDIT_FORMS = [
  { file: "access/mqtt-users.tsx", url: "/mqtt-users", open: "Edit shared", first: { superuser: "false" }, second: { password: "another password" }, notice: /− Yes\s*\+ No/, path: MQTT_USER, result: { is_superuser: false } },
  { file: "access/keys.tsx", url: "/api-keys", open: "Edit shared", first: { role: "viewer" }, second: { desc: "mine" }, notice: "+ Viewer", path: "/api_key/shared", result: { role: "viewer", desc: "mine" } },
  { file: "access/users.tsx", url: "/users", open: "Edit shared", first: { role: "viewer" }, second: { description: "mine" }, notice: "+ Viewer", path: "/users/shared", result: { role: "viewer", description: "mine" } },
  { file: "access/password.tsx", url: "/users", open: "Reset password shared", first: { next: "first one", again: "first one" }, second: { next: "second one", again: "second one" }, notice: "does not show" },
  { file: "sites/invited.tsx", url: "/cluster-linking", open: "New token invited", first: { days: "7" }, second: { days: "30" }, notice: "does not show" },
  { file: "sites/edit.tsx", url: "/sites", open: "Edit shared", first: { to_site: "a/#\nb/#" }, second: { max_age: "1m" }, notice: "− c/#", path: "/sites/shared", result: { to_site: ["a/#", "b/#"], max_age_s: 60 } },
  { file: "sites/invitation.tsx", url: "/sites", open: "New token shared", first: { to_site: "a/#" }, second: { prefix: "p/" }, notice: "− b/#", path: "/sites/shared", result: { to_site: ["a/#"], prefix: "p/" } },
  { file: "link/settings.tsx", url: "/cluster-linking/shared?tab=settings", first: { "send.0": "theirs/#" }, second: { username: "mine", password: "secret" }, notice: "+ theirs/#", path: LINK, result: { send: ["theirs/#"], username: "mine" } },
  { file: "access/rules.tsx", url: "/rules", within: ".rules", first: { text: `${DENY}\n${ALLOW}` }, second: { text: `%% mine\n${ALLOW}` }, notice: /would replace this change.*\+ \{deny/s },
];

/** The number of other forms in each file. They create something or ask a question, and so cannot undo an edit. */
const OTHER_FORMS = {
  "access/bans.tsx": 1,
  // The current password stands for the revision.
  "access/password.tsx": 1,
  // `ruleSet` tests this one, which saves each change at once.
  "access/rule-set.tsx": 1,
  "access/rules.tsx": 2,
  "console.tsx": 2,
  "link/create.tsx": 2,
  "login.tsx": 1,
  "sites/invitation.tsx": 2,
  "topic-tester.tsx": 1,
  "topics.tsx": 1,
  "trace/list.tsx": 1,
};

function checkAllFormsAreListed() {
  const cwd = new URL("../src/pages", import.meta.url).pathname;
  for (const file of globSync("**/*.tsx", { cwd })) {
    const found = readFileSync(`${cwd}/${file}`, "utf8").match(/<(form|Form|FormDialog|EditDialog)\b/g)?.length ?? 0;
    const listed = EDIT_FORMS.filter((form) => form.file === file).length + (OTHER_FORMS[file] ?? 0);
    assert.equal(found, listed, `${file}: build a form that edits something on ui/editing.tsx, and add it to EDIT_FORMS; add any other to OTHER_FORMS`);
  }
}

export async function edits(stage) {
  const { page, browser, A, restA, password } = stage;
  step("every edit form notices the change of another administrator, and keeps what was typed");
  checkAllFormsAreListed();
  const receiver = await serve(createServer((_, response) => response.writeHead(500).end()));
  for (const username of ["bea", "shared"]) await restA("POST", "/users", { username, password });
  await restA("POST", "/api_key", { name: "shared" });
  await restA("POST", MQTT_USER.replace("/shared", ""), { user_id: "shared", password, is_superuser: true });
  await restA("POST", "/sites", { name: "shared", to_site: ["a/#", "b/#", "c/#"], server: stage.A_MQTT, trust: "plaintext" });
  await restA("POST", "/cluster/invitations", { name: "invited", topics: ["a/#"], server: stage.A_MQTT, trust: "plaintext" });
  const http = { body: "${payload}", headers: { Authorization: "Bearer t" } };
  await restA("POST", "/cluster/links", { name: "shared", protocol: "http", server: `http://${receiver}/in`, topics: [], send: ["old/#"], http });
  const rules = (await restA("GET", "/authorization/rules"))[0].files.find(({ file }) => file === "cluster");
  await restA("PUT", "/authorization/rules", { text: ALLOW });
  const other = await openPage(browser, A);
  await logIn(other, A, "bea", password);
  other.expectRefusal("/api/v5/", 412);

  for (const form of EDIT_FORMS) await collide({ ...stage, other }, form);
  for (const part of [typingDuringSave, ruleSet, ownLink, actions, replacedMeanwhile]) await part({ ...stage, other });

  await other.context().close();
  await page.goto("about:blank");
  for (const path of ["/users/bea", "/users/shared", "/api_key/shared", MQTT_USER, RULE_SET, "/sites/shared", "/cluster/invitations/invited", LINK]) await restA("DELETE", path);
  await restA(rules ? "PUT" : "DELETE", "/authorization/rules", rules && { text: rules.text });
}

async function enter(page, values) {
  for (const [name, value] of Object.entries(values)) {
    const field = controls(page).field(name);
    await ((await field.evaluate((it) => it.tagName)) === "SELECT" ? field.selectOption(value) : field.fill(value));
  }
}

/** Submits a form, and returns the status of its request. */
async function submit(page, within) {
  const response = page.waitForResponse((it) => "if-match" in it.request().headers());
  await page.locator(`${within} [type=submit]`).click();
  return (await response).status();
}

async function collide({ page, other, A, restA }, { file, url, open, within = open ? "dialog" : ".link-form", first, second, notice, path, result }) {
  for (const one of [other, page]) {
    await one.goto(A + url);
    if (open) await controls(one).button(open).click();
    await one.locator(`${within} [type=submit]`).waitFor();
  }
  await enter(page, first);
  assert.ok((await submit(page, within)) < 300, file);
  await enter(other, second);
  assert.equal(await submit(other, within), 412, file);
  const { see, gone, field, button } = controls(other);
  await see(".conflict:focus", notice);
  await checkAxe(other, `conflict in ${file}`);
  if (open) await keepsInputOnEscape(other);
  await button("Keep my edits").click();
  await gone(".conflict");
  for (const [name, value] of Object.entries({ ...first, ...second })) assert.equal(await field(name).inputValue(), value, file);
  assert.ok((await submit(other, within)) < 300, file);
  if (path) assert.partialDeepStrictEqual(await restA("GET", path), result);
}

async function keepsInputOnEscape(page) {
  const { see, gone } = controls(page);
  for (const outcome of [see, gone, see, gone]) {
    await page.keyboard.press("Escape");
    await outcome("dialog[open]", "You have unsaved changes");
  }
}

/** `page` still has the rules from before the other's save. */
async function typingDuringSave({ page }) {
  step("a poll does not replace the text of an editor, and typing during a save is kept");
  const { see, field, button } = controls(page);
  await page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
  await see(".conflict", "+ %% mine");
  assert.equal(await field("text").inputValue(), `${DENY}\n${ALLOW}`);
  await button("Load the latest settings").click();
  await field("text").fill(ALLOW);
  await page.route("**/authorization/rules", async (route) => {
    if (route.request().method() === "PUT") await field("text").fill(DENY);
    await route.continue();
  });
  assert.equal(await submit(page, ".rules"), 200);
  await page.unrouteAll({ behavior: "wait" });
  await page.locator(".rules [type=submit]:not([aria-disabled])").waitFor();
  assert.equal(await field("text").inputValue(), DENY);
  assert.equal(await submit(page, ".rules"), 200);
}

async function ruleSet({ page, other, A, restA }) {
  step("of two simultaneous edits of a rule set, one is refused; a double click deletes one rule");
  const rule = (topic) => ({ permission: "allow", action: "all", topic });
  const topics = async () => (await restA("GET", RULE_SET)).rules.map(({ topic }) => topic);
  await restA("PUT", RULE_SET, { rules: ["a", "b"].map(rule) });
  const both = [page, other];
  // Hold each save until both are on their way.
  const waiting = [];
  for (const [index, one] of both.entries()) {
    one.expectRefusal(RULE_SET, 412);
    await one.goto(`${A}/mqtt-users`);
    await controls(one).button("Rules shared").click();
    await controls(one).button("Delete 2").waitFor();
    await controls(one).fill({ filter: `new/${index}` });
    await one.route(`**${RULE_SET}?exact=true`, (route) => waiting.push(route) === 2 && Promise.all(waiting.map((it) => it.continue())), { times: 1 });
  }
  const statuses = await Promise.all(both.map((one) => submit(one, "dialog")));
  assert.deepEqual(statuses.toSorted(), [204, 412]);
  const loser = both[statuses.indexOf(412)];
  await controls(loser).see("dialog .complaint", "edited meanwhile");
  assert.equal(await submit(loser, "dialog"), 204);
  await controls(loser).button("Delete 4").waitFor();
  await controls(loser).button("Delete 1").dblclick({ delay: 100 });
  await controls(loser).button("Delete 4").waitFor({ state: "detached" });
  assert.deepEqual((await topics()).toSorted(), ["b", "new/0", "new/1"]);
}

async function ownLink({ page, A, restA }) {
  step("a link's form keeps secrets and the batch format, and its own Pause is no conflict");
  const { see, field, fill, button, toast } = controls(page);
  page.expectRefusal(LINK, 400);
  page.expectRefusal(LINK, 412);
  await page.goto(`${A}/cluster-linking/shared?tab=settings`);
  await button("Requests and batches").click();
  for (const [values, complaint] of [
    [{ "http.headers": "X-Token: ******" }, "renamed header"],
    [{ "http.headers": "A: 1\nA: 2" }, "appears twice"],
    [{ "http.headers": "authorization: ******", "http.batch_size": "5" }, "do not fit into a JSON array"],
  ]) {
    await fill(values);
    await button("Update").click();
    await see(".complaint", complaint);
  }
  await fill({ "http.batch_size": "1" });
  await field("password").click({ position: { x: 25, y: 10 } });
  await page.keyboard.type("new");
  assert.equal(await field("password").inputValue(), "new");
  for (const action of ["Pause", "Resume"]) await button(action).click();
  await button("Pause").waitFor();
  await button("Update").click();
  await toast("Updated");
  assert.deepEqual((await restA("GET", LINK)).http.headers, { authorization: "******" });
}

async function actions({ page, A, A_MQTT, restA }) {
  step("Discard drops only the messages that it asked about, and a double click makes one join token");
  const { see, button, confirmed, toast } = controls(page);
  const device = await client(A_MQTT, "stuck-device");
  const stuck = (count) => eventually(async () => assert.equal((await restA("GET", `${LINK}/stuck`)).data[0]?.messages, count));
  const publish = async (count) => {
    for (let sent = 0; sent < count; sent += 1) await device.publish("theirs/1", "x");
  };
  await publish(3);
  await stuck(3);
  await page.goto(`${A}/cluster-linking/shared`);
  await button("Discard").click();
  await see("dialog", "the 3 waiting");
  await publish(2);
  await stuck(5);
  await confirmed("Discard");
  await toast("discarded");
  // A message that is being retried stays too.
  assert.ok((await restA("GET", `${LINK}/metrics`)).metrics.buffer.messages >= 2);
  device.end();

  // A cluster for development issues no tokens, so this counts the requests.
  page.expectRefusal("/cluster/join_token", 409);
  await page.goto(`${A}/join-tokens`);
  await button("Create").dblclick();
  await see(".toast.bad");
  assert.equal((await restA("GET", "/audit")).filter(({ operation }) => operation.endsWith("/join_token")).length, 1);
}

async function replacedMeanwhile({ page, A, A_MQTT, restA }) {
  step("a question about a ban or an offline session does not cover one that has taken its place");
  const { button, confirmed, toast } = controls(page);
  const ban = (reason) => restA("POST", "/banned", { as: "clientid", who: "stolen", reason });
  await ban("a test");
  await page.goto(`${A}/banned`);
  await button("Delete stolen").click();
  await restA("DELETE", "/banned/clientid/stolen");
  await ban("for good");
  await confirmed("Delete");
  await toast("edited meanwhile");
  await restA("DELETE", "/banned/clientid/stolen");

  const sleeper = () => client(A_MQTT, "sleeper", { persistent: true });
  (await sleeper()).end();
  await page.goto(`${A}/client?id=sleeper`);
  await button("End session sleeper").click();
  const awake = await sleeper();
  await confirmed("End session");
  await toast("edited meanwhile");
  await restA("DELETE", "/clients/sleeper");
  awake.end();
}
