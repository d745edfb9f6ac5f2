// What the UI cannot know is shown as unknown. The scenario has its own cluster, because it kills all nodes.
import assert from "node:assert/strict";
import { once } from "node:events";
import { checkAxe, logIn, openPage } from "./browser.mjs";
import { node } from "./nodes.mjs";
import { client, controls, eventually, rest, step } from "./tools.mjs";

const kill = ({ child }) => Promise.all([once(child, "exit"), child.kill("SIGKILL")]);

export async function unknown({ browser, password, configureEast }) {
  configureEast();
  const nodes = [await node("polar", 1, ["--init"])];
  for (const number of [2, 3]) nodes.push(await node("polar", number, ["--join", nodes[0].cluster]));
  const base = `http://${nodes[0].api}`;
  const page = await openPage(browser, base);
  await logIn(page, base, "admin", password);
  // `other` is a second administrator.
  const stage = { page, base, nodes, other: await rest(base, password), mqtt: nodes[0].mqtt["tcp:default"] };
  for (const part of [laterChanges, names, restart, outage]) await part(stage);
  await page.context().close();
}

async function laterChanges({ page, base, other, nodes }) {
  const { button, see, gone, fill } = controls(page);
  step("a permission check follows a rule that another administrator deletes");
  const rules = "/authorization/sources/built_in_database/rules/clients/dev-1";
  await other("PUT", rules, { rules: [{ permission: "allow", action: "publish", topic: "secret/a" }] });
  await page.goto(`${base}/rules?clientid=dev-1&topic=secret/a`);
  await button("Check").click();
  await see(".decision", "Allowed");
  await other("DELETE", rules);
  await see(".decision", "Denied");

  step("a connection test holds only for the settings that it tested");
  await other("POST", "/cluster/links", { name: "south", server: nodes[1].mqtt["tcp:default"], topics: ["a"], enable: false });
  await page.goto(`${base}/cluster-linking/south?tab=settings`);
  await button("Test").click();
  await see(".verdict");
  await fill({ password: "another" });
  await see(".card", "The settings have changed since the last test.");
  await gone(".verdict");
  await page.goto(base);
  // A trace would list the disabled link as a problem.
  await other("DELETE", "/cluster/links/south");
}

async function names({ page, base, other, mqtt }) {
  const { field, button, see, confirmed, fill, toast } = controls(page);
  step("a pasted space is removed from a ban, and each kind of ban has its own value");
  const device = await client(mqtt, "dev-1", { username: "ann", persistent: true });
  await page.goto(`${base}/client?id=dev-1`);
  await button("Ban").click();
  await field("as").selectOption("username");
  assert.equal(await field("username").inputValue(), "ann");
  await field("as").selectOption("clientid");
  await fill({ who: "dev-1 " });
  await see("dialog", "Spaces around the name");
  await confirmed("Save");
  await toast("Banned");
  await device.ended;
  assert.equal((await other("GET", "/banned")).data[0].who, "dev-1");
  await see(".page-actions .tag", "Disconnected");
  assert.doesNotMatch(await page.locator("main").innerText(), /received/);
}

async function restart({ page, base, nodes, other, mqtt }) {
  const { see } = controls(page);
  step("a trace's problems include a message without an acknowledgement");
  const { trace } = await other("POST", "/traces", { topic: "fleet/#" });
  const [good, mute] = [await client(mqtt, "good"), await client(mqtt, "mute", { acknowledges: false })];
  await good.subscribe("fleet/a");
  await mute.subscribe("fleet/b");
  await good.publish("fleet/a", "x");
  await page.goto(`${base}/trace?id=${trace.id}`);
  await see(".trace-steps", "acknowledged by good");
  await page.getByText("Problems", { exact: true }).click();
  await see(".empty", "None of the recorded steps shows a problem.");
  await good.publish("fleet/b", "x");
  await see(".trace-head", "No confirmation from mute");

  step("a silent node is named, and its restart leaves gaps instead of low figures");
  await eventually(async () => assert.ok((await other("GET", "/metrics/history")).series.clients.includes(2)));
  await kill(nodes[2]);
  for (const path of ["listeners", "rules"]) {
    await page.goto(`${base}/${path}`);
    await see(".notice", "no response from n3@");
  }
  nodes[2] = await node("polar", 3, ["--join", nodes[0].cluster]);
  await page.goto(`${base}/trace?id=${trace.id}`);
  await see(".notice", "n3@127.0.0.1 started after this trace did");
  await page.goto(base);
  await see(".notice", "The gaps lack the samples");
}

async function outage({ page, nodes }) {
  const { field, button, see, fill, menu } = controls(page);
  step("without a quorum, the pages say that their data is old, and a publish that it may have arrived");
  page.expectRefusal("/api/v5/", 503);
  await menu("Alarms");
  await Promise.all(nodes.slice(1).map(kill));
  await see(".banner", "shows its last known state. Start the missing nodes.");
  await see(".notice", /no response from n2@.*n3@/);
  assert.doesNotMatch(await page.locator("main").innerText(), /No (active|past) alarms/);
  await checkAxe(page, "without a quorum");
  await menu("Publish & Subscribe");
  await fill({ topic: "fleet/a" });
  await field("qos").selectOption("1");
  await field("retain").selectOption("true");
  await button("Publish").click();
  await see(".complaint", "it may have gone through");

  step("when the serving node dies, the cluster's state is unknown");
  await menu("Overview");
  await see(".health.bad", "lost its majority");
  page.expectRefusal("/api/v5/", "net::ERR_");
  await kill(nodes[0]);
  await see(".health.off", "The state of the cluster is unknown.");
  await see(".banner", "Data may be out of date.");
}
