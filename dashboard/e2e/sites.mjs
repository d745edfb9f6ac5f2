// `east` invites a site, which accepts in its own web UI. The site then creates an MQTT link to `west`.
import assert from "node:assert/strict";
import { checkAxe, checkWidth, logIn, openPage, shot } from "./browser.mjs";
import { configure, node } from "./nodes.mjs";
import { client, controls, eventually, rest, step } from "./tools.mjs";

export async function sites(stage) {
  configure("{allow, all}.");
  const plant = await node("plant", 1, ["--init"]);
  const base = `http://${plant.api}`;
  const site = { base, page: await openPage(stage.browser, base), device: await client(plant.mqtt["tcp:default"], "device") };
  await logIn(site.page, base, "admin", stage.password, "/cluster-linking");
  await invitation(stage, site);
  await mqttLink(stage, site);
  await site.page.context().close();
  plant.child.kill("SIGKILL");
}

async function inspect(page, shots, name) {
  await checkAxe(page, name);
  await checkWidth(page, name);
  await shot(page, shots, name);
}

async function inBothLanguages(page, shots, name, chinese) {
  const { button, see } = controls(page);
  await inspect(page, shots, `${name}-en`);
  await button("中文").click();
  await see("main", chinese);
  await shot(page, shots, `${name}-zh`);
  await button("English").click();
}

async function invitation({ page, A, A_MQTT, restA, shots }, site) {
  step("a site is invited, accepts, gets a new token and is revoked");
  const [hub, plant] = [controls(page), controls(site.page)];
  const issue = async () => {
    await hub.confirmed("Create token");
    const command = await page.locator(".token pre").innerText();
    await inspect(page, shots, "site-token-en");
    await hub.confirmed("Done");
    return command;
  };
  const accept = async (token) => {
    await site.page.goto(`${site.base}/cluster-linking`);
    await plant.button("Accept invitation").click();
    await plant.fill({ token });
    await plant.see(".token-facts", /Ceiling for Receiving.*news/s);
    await plant.confirmed("Accept");
  };
  await restA("POST", "/sites", { name: "plant-18", from_site: ["plants/18/#"], trust: "plaintext" });
  await page.goto(`${A}/sites`);
  await hub.button("Invite a site").click();
  await hub.fill({ name: "plant-17", prefix: "plants/17/", from_site: "data/#\n", to_site: "orders/#", ceiling_to: "news" });
  await inspect(page, shots, "site-invite-en");
  // The default choice, TLS, is rejected because the listener's certificate is for another host name.
  page.expectRefusal("/sites", 400);
  await hub.confirmed("Create token");
  await hub.see(".complaint", /does not fit.*choose “TLS, custom CA”/);
  await hub.field("trust").selectOption("plaintext");
  const first = await issue();
  await accept(first);
  await plant.see(".page-actions .tag", "Running");
  const centre = await client(A_MQTT, "centre");
  await centre.subscribe("plants/#");
  await site.device.publish("data/1", "x");
  await eventually(() => assert.deepEqual(centre.received, ["plants/17/data/1"]));
  centre.end();
  await hub.see(".sites tr", /plant-17.* · \d+\.\d+\.\d+.*Connected/);
  await inBothLanguages(page, shots, "sites", "已连接");
  await longReport(page, shots);
  await page.goto(`${A}/`);
  await hub.see(".health", "The site is connected.");
  await hub.see(".remote.good", "1 / 1 online");
  await inspect(page, shots, "overview-sites-en");
  await page.goto(`${A}/topic-tester?topic=plants/17/orders/1`);
  await hub.see(".rows li", /Site plant-17.*No client at the site subscribes.*Not received from it/);
  await inBothLanguages(page, shots, "tester-sites", "不从对方接收");
  await page.goto(`${A}/sites`);

  await hub.button("Edit plant-17").click();
  await hub.fill({ from_site: "data/#\nalarms/#", max_age: "10m" });
  await inspect(page, shots, "site-edit-en");
  await hub.confirmed("Save");
  await hub.toast("Saved");
  await hub.see(".sites tr", "awaits approval");
  await plant.see(".notice", "to send alarms/# data/#");
  await inBothLanguages(site.page, shots, "site-approval", "超出了上限");
  await plant.button("Approve").click();
  await plant.confirmed("Approve");
  await plant.toast("Approved");
  await plant.see(".crossing", /Topics to Send\s*alarms\/# data\/#/);
  await hub.gone(".sites tr", "awaits approval");
  assert.equal((await restA("GET", "/sites")).data[0].max_age_s, 600);

  await hub.button("New token plant-17").click();
  const second = await issue();
  await plant.see(".reason-code", "invitation_revoked");
  site.page.expectRefusal("/cluster/invitation", 409);
  await accept(first);
  await plant.see(".complaint", "revoked or replaced");
  await accept(second);
  await plant.see(".page-actions .tag", "Running");
  await hub.button("Revoke plant-17").click();
  await hub.confirmed("Revoke");
  await hub.gone(".sites tr", "plant-17");
}

/** Adds alarms to the real answer, and checks that no width cuts them off. */
async function longReport(page, shots) {
  const alarms = ["cluster_link_backlog", "disk_reserve_reached", "certificate_expiring"];
  await page.route("**/api/v5/sites?*", async (route) => {
    const json = await (await route.fetch()).json();
    Object.assign(json.data[0].health, { alarms, dropped: 1234, volume_used: 4.2e8, volume_limit: 5e8 });
    await route.fulfill({ json });
  });
  await page.reload();
  const cell = page.locator("td[data-title=Reported]", { hasText: new RegExp(`${alarms.join("")}1234 dropped`) });
  for (const width of [390, 1024, 1280]) {
    await page.setViewportSize({ width, height: 900 });
    assert.ok(await cell.evaluate((td) => td.scrollWidth <= td.clientWidth && td.clientWidth > 140 && td.getBoundingClientRect().right <= innerWidth), `cut off at ${width} px`);
    await checkWidth(page, `sites at ${width} px`);
    await shot(page, shots, `sites-alarmed-${width}-en`);
  }
  await page.unrouteAll({ behavior: "wait" });
}

async function mqttLink({ B_MQTT, password, shots }, { page, base, device }) {
  step("an MQTT link is created in the form, and keeps its settings when saved again");
  const { field, fill, button, see, tab, toast } = controls(page);
  await page.goto(`${base}/cluster-linking/create`);
  await field("protocol").selectOption("mqtt");
  for (const [name, row, filter] of [["Add topic", "topics.0", "down/#"], ["Add topic to send", "send.0", "up/#/x"]]) {
    await button(name).click();
    await see(`[data-field="${row}"]:focus`);
    await field(row).fill(filter);
  }
  for (const section of ["Prefixes, retained messages and compression", "MQTT session"]) await button(section).click();
  await fill({ "name": "cloud", "server": B_MQTT, "remote_prefix": "p17/", "mqtt.keepalive": "20" });
  await field("retained").selectOption("sync");
  await field("transit").selectOption("true");
  page.expectRefusal("/cluster/links", 400);
  await button("Create").click();
  await see('[data-field="send.0"][aria-invalid]');
  await field("send.0").fill("up/#");
  await button("Test").click();
  await see(".verdict.good");
  await inBothLanguages(page, shots, "mqtt-form", "发送主题");
  await button("Create").click();
  await see(".crossing", "No Local");
  const far = await client(B_MQTT, "far");
  await far.subscribe("p17/#");
  await device.publish("up/1", "x");
  await eventually(() => assert.deepEqual(far.received, ["p17/up/1"]));
  far.end();
  await inBothLanguages(page, shots, "mqtt-detail", "防环方式");
  await tab("Settings");
  await button("MQTT session").click();
  await field("mqtt.version").selectOption("3.1.1");
  await button("Update").click();
  await toast("Updated");
  await tab("Overview");
  await see(".crossing", "Bridge bit");
  const call = await rest(base, password);
  const { send, remote_prefix, retained, transit, mqtt } = await call("GET", "/cluster/links/cloud");
  assert.deepEqual([send, remote_prefix, retained, transit, mqtt.keepalive], [["up/#"], "p17/", "sync", true, "20s"]);
  await page.goto("about:blank");
  await call("DELETE", "/cluster/links/cloud");
}
