// Tests tasks that must not need the command line: searches, awkward names, long lists and cluster invitations.
import assert from "node:assert/strict";
import { checkAxe, checkWidth } from "./browser.mjs";
import { client, controls, eventually, step } from "./tools.mjs";

const USERS = "/authentication/password_based:built_in_database/users";

export async function tasks(stage) {
  for (const part of [searches, dots, longList, invitations, keyboard]) await part(stage);
}

async function searches({ page, A, A_MQTT, restA }) {
  const { see, menu } = controls(page);
  const search = (text) => page.locator(".search input").fill(text);
  const ids = (expected) => eventually(async () => assert.deepEqual(await page.locator(".vrow .c-id").allInnerTexts(), expected));
  step("clients are found by username and address, subscriptions by a filter, and links by what they send");
  await restA("POST", USERS, { user_id: "pump-owner", password: "correct horse" });
  const pump = await client(A_MQTT, "pump", { username: "pump-owner", password: "correct horse" });
  await pump.subscribe("cmd/pump/start");
  await page.goto(`${A}/clients`);
  await search("owner");
  await see(".empty", "Nothing matches");
  await page.getByLabel("Search by").selectOption("Username");
  await ids(["pump"]);
  const address = await page.locator(".vrow .c-peer").innerText();
  await page.getByLabel("Search by").selectOption("Address");
  await see(".tools", "Enter a whole IP address");
  await search(address);
  await see(".vrow", "pump-owner");
  await menu("Subscriptions");
  await search("cmd/#");
  await see(".vrow", "cmd/pump/start");
  pump.end();
  await restA("DELETE", `${USERS}/pump-owner`);

  await restA("POST", "/cluster/links", { name: "archive", enable: false, protocol: "mqtt", server: A_MQTT, topics: [], send: ["meters/+/power"] });
  await page.goto(`${A}/cluster-linking?search=meters/7/power`);
  await see(".vrow", "archive");
  await search("no-such-link");
  await see(".empty", "Nothing matches");
  await restA("DELETE", "/cluster/links/link/archive");
}

async function dots({ page, A, A_MQTT, restA }) {
  const { see, gone, button, confirmed } = controls(page);
  step("a client, a user and a ban named . or .. can be opened and deleted");
  const dotted = await client(A_MQTT, "..");
  await page.goto(`${A}/client?id=..`);
  await see(".facts", "MQTT 3.1.1");
  await button("Disconnect ..").click();
  await confirmed("Disconnect");
  await dotted.ended;
  await restA("POST", USERS, { user_id: ".", password: "correct horse" });
  await restA("POST", "/banned", { as: "username", who: ".." });
  for (const [path, name] of [["mqtt-users", "."], ["banned", ".."]]) {
    await page.goto(`${A}/${path}?search=${name}`);
    await button(`Delete ${name}`).click();
    await confirmed("Delete");
    await button(`Delete ${name}`).waitFor({ state: "detached" });
  }

  step("an expired ban leaves the list");
  // The first answer has the ban, however slowly the page loads.
  const banFirst = async (route) => {
    const ban = await restA("POST", "/banned", { as: "clientid", who: "brief", until: Math.ceil(Date.now() / 1000) + 3 });
    await route.fulfill({ json: { data: [ban], meta: { limit: 200, hasnext: false } } });
  };
  await page.route("**/api/v5/banned?*", banFirst, { times: 1 });
  await page.goto(`${A}/banned`);
  await see(".vrow", "brief");
  await gone(".vrow", "brief");
}

async function longList({ page, A, restA }) {
  const { see, gone, button, confirmed } = controls(page);
  step("a long list keeps its place after a deletion");
  const topics = Array.from({ length: 450 }, (_, number) => `long/${number}`);
  const publish = (payload) => restA("POST", "/publish/bulk", topics.map((topic) => ({ topic, payload, retain: true, qos: 1 })));
  await publish("x");
  await page.goto(`${A}/retained?search=long/%23`);
  const table = page.locator(".vtable");
  await eventually(async () => {
    await table.evaluate((box) => (box.scrollTop = 420 * 42));
    assert.match(await page.locator('.vrow[aria-rowindex="426"] .c-topic').innerText({ timeout: 1000 }), /^long/);
  });
  const topic = await page.locator('.vrow[aria-rowindex="426"] .c-topic').innerText();
  await button(`Delete ${topic}`).click();
  await confirmed("Delete");
  await see(".tools", "449 messages");
  await gone(".vrow .c-topic", new RegExp(`^${topic}$`));
  assert.equal(await table.evaluate((box) => box.scrollTop), 420 * 42);
  await publish("");
}

async function invitations({ page, A, restA }) {
  const { see, gone, button, confirmed, fill, field } = controls(page);
  step("an invitation whose token is lost is listed, renewed and withdrawn");
  await page.goto(`${A}/cluster-linking`);
  const invite = async () => {
    await button("Invite a cluster").click();
    await fill({ name: "south", topics: "fleet/#" });
    await field("trust").selectOption("plaintext");
    await page.locator("dialog [type=submit]").click();
  };
  const token = async () => {
    const text = await page.locator("dialog .token pre").innerText();
    await confirmed("Done");
    return text;
  };
  await invite();
  const lost = await token();
  await see(".invited tr", /south.*Invited.*fleet\/#/s);
  await checkAxe(page, "open invitations");
  await checkWidth(page, "open invitations");
  page.expectRefusal("/api/v5/cluster/invitations", 409);
  await invite();
  await see("dialog [role=alert]", "Turn on “Replace Existing”");
  await confirmed("Cancel");
  await button("New token south").click();
  await page.locator("dialog [type=submit]").click();
  assert.notEqual(await token(), lost);
  // The withdrawal names the revision of the new token, so the list must have it.
  await page.reload();
  await button("Withdraw south").click();
  await confirmed("Withdraw");
  await gone(".invited tr", "south");
  assert.ok((await restA("GET", "/cluster/invitations")).data.every((one) => one.name !== "south"));
}

async function keyboard({ page, A }) {
  const { see, button, field } = controls(page);
  const hasFocus = (locator) => locator.and(page.locator(":focus")).waitFor();
  step("the keyboard's focus follows a new page, a cleared search and a row that moves up");
  await page.goto(`${A}/routes?search=x`);
  await button("Clear the search").press("Enter");
  await hasFocus(page.locator(".search input"));
  await page.locator("#menu").getByRole("link", { name: "Cluster Linking" }).press("Enter");
  await hasFocus(page.locator("main"));
  await page.goto(`${A}/cluster-linking/create`);
  await page.getByRole("button", { name: "Traffic classes" }).press("Enter");
  for (const number of [1, 2, 3]) {
    await button("Add class").press("Enter");
    await see(`[data-field="classes.${number}.name"]`);
  }
  await field("classes.3.name").fill("last");
  await button("Move up class 3").press("Enter");
  await page.keyboard.press("Enter");
  await eventually(async () => assert.equal(await field("classes.1.name").inputValue(), "last"));
  await page.goto(A);
}
