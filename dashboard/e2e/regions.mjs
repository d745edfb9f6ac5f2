// Sets up regions between two further clusters, and checks the copied logins, the link's state and a client that moves.
import assert from "node:assert/strict";
import { checkAxe, checkWidth, logIn, openPage, shot } from "./browser.mjs";
import { node } from "./nodes.mjs";
import { client, controls, eventually, rest, step } from "./tools.mjs";

const USERS = "/authentication/password_based:built_in_database/users";
const REGION = { clients: ["truck-", "van-"], logins_from: "north" };
const LINK = "/cluster/links/link/north";
/** A user of both clusters. Its name must stay text. */
const TWICE = "<b>ann</b>";

export async function regions({ browser, configureEast, password, shots }) {
  configureEast();
  const [north, south] = await Promise.all(["north", "south"].map((name) => cluster(name, password)));
  await fillSource(north, password);
  await south.rest("POST", USERS, { user_id: TWICE, password });
  await north.rest("POST", "/cluster/links", { ...half(north, south, password), inbound: { username: "link" }, region: REGION });
  await south.rest("POST", "/cluster/links", half(south, north, password));
  const page = await openPage(browser, south.base, { width: 1024, height: 768 });
  await logIn(page, south.base, "admin", password);
  const stage = { page, north, south, browser, password, shots };
  for (const part of [form, copies, departures, inChinese]) await part(stage);
  await page.context().close();
  for (const { child } of [north, south]) child.kill("SIGKILL");
}

async function cluster(name, password) {
  const { child, api, mqtt } = await node(name, 1, ["--init"]);
  const made = { name, child, base: `http://${api}`, address: mqtt["tcp:default"], rest: await rest(`http://${api}`, password) };
  await made.rest("POST", USERS, { user_id: "link", password });
  return made;
}

const half = (own, remote, password) => ({ name: remote.name, server: remote.address, clientid: `clink-${own.name}-`, username: "link", password, topics: ["fleet/#"], pool_size: 1 });

async function fillSource({ rest: call }, password) {
  for (const user_id of ["trucks", TWICE]) await call("POST", USERS, { user_id, password });
  await call("PUT", "/authorization/sources/built_in_database/rules/users/trucks", { rules: [{ permission: "allow", action: "all", topic: "fleet/#" }] });
  await call("PUT", "/authorization/rules", { text: '{deny, all, all, ["depot/#"]}.\n' });
  await call("POST", "/banned", { as: "clientid", who: "stolen-truck" });
}

async function check({ page, shots }, name) {
  await checkAxe(page, name);
  await checkWidth(page, name);
  await shot(page, shots, name);
}

async function form(stage) {
  const { page, south } = stage;
  const { see, fill, button, tab, toast } = controls(page);
  step("the form sets a link's regions, and says what they require");
  await page.goto(`${south.base}/cluster-linking/north`);
  await tab("Settings");
  await button("Regions").click();
  page.expectRefusal(LINK, 400);
  await fill({ "region.clients": "truck-*", "region.logins_from": "north" });
  await button("Update").click();
  await see(".field.wrong", "without a wildcard");
  await fill({ "region.clients": "truck-\n\nvan- \n" });
  await button("Update").click();
  await see("#region .complaint", "Regions require a remote username");
  await check(stage, "region-form-en");
  await button("Remote identity").click();
  await fill({ "inbound.username": "link" });
  await button("Update").click();
  await toast("Updated");
  assert.deepEqual((await south.rest("GET", LINK)).region, REGION);

  step("another change in the form keeps the regions, and the link's page shows their state");
  await page.reload();
  await fill({ "topics.0": "fleet/+/status" });
  await button("Update").click();
  await toast("Updated");
  const { topics, region } = await south.rest("GET", LINK);
  assert.deepEqual({ topics, region }, { topics: ["fleet/+/status"], region: REGION });
  await eventually(async () => assert.equal((await south.rest("GET", LINK)).region_status.logins.copies, 4));
  await tab("Overview");
  await see(".region .tag.good", "Active");
  await see(".region", /truck- van-.*north.*Lag.*Bans4.* ago.*user <b>ann<\/b>/);
  await see(".notice", "login_conflict");
  await check(stage, "region-link-en");
}

async function copies(stage) {
  const { page } = stage;
  const { see, menu, button } = controls(page);
  step("copied users, rules and bans name their source, and cannot be changed");
  await menu("MQTT Users");
  await see(".vrow", /trucks.*Copied from north/);
  assert.deepEqual(await page.locator(".vrow", { hasText: "trucks" }).locator("button").allInnerTexts(), ["Rules"]);
  await button(`Edit ${TWICE}`).waitFor();
  await check(stage, "region-users-en");
  await button("Rules trucks").click();
  await see("dialog", /copied from north.*fleet\/#/);
  assert.equal(await page.locator("dialog").locator("form, table button").count(), 0);
  await check(stage, "region-rule-set-en");
  await page.keyboard.press("Escape");
  await menu("Access Rules");
  await see(".card.rules", /copied from north.*depot\/#/);
  assert.equal(await page.locator(".card.rules form").count(), 0);
  await check(stage, "region-rules-en");
  await menu("Banned Clients");
  await see(".vrow", /stolen-truck.*Copied from north/);
  assert.equal(await page.locator(".vrow button").count(), 0);
  await check(stage, "region-bans-en");
}

async function departures(stage) {
  const { page, north, south, password } = stage;
  step("a client's page says that it has left for the other region, with or without a session");
  for (const [id, persistent] of [["truck-1", true], ["van-1", false]]) {
    const login = { username: "trucks", password, persistent };
    const old = await client(south.address, id, login);
    await page.goto(`${south.base}/clients`);
    await page.getByRole("link", { name: id, exact: true }).click();
    await controls(page).see("main", "MQTT 3.1.1");
    await client(north.address, id, login);
    await controls(page).see(".notice", "This client has left for the region north.");
    await old.ended;
    await check(stage, `region-${id}-en`);
  }
}

async function inChinese({ browser, south, password, shots }) {
  step("the pages about regions are translated, and fit a phone");
  const page = await openPage(browser, south.base, { lang: "zh", width: 375, height: 800 });
  await logIn(page, south.base, "admin", password);
  for (const [name, path, text] of [["link", "cluster-linking/north", /遮盖了来源集群.*已生效/], ["users", "mqtt-users", "复制自 north"], ["bans", "banned", "复制自 north"]]) {
    await page.goto(`${south.base}/${path}`);
    await controls(page).see("main", text);
    await check({ page, shots }, `region-${name}-phone-zh`);
  }
  await page.context().close();
}
