// Compares the figures and states in the UI with the real traffic and the real state of the remote.
import assert from "node:assert/strict";
import { createServer } from "node:net";
import { checkAxe, checkWidth, shot } from "./browser.mjs";
import { client, controls, eventually, generator, serve, step } from "./tools.mjs";

const LINK = "/cluster/links/link/west";

export async function numbers(stage) {
  const { page, A, A_MQTT, A2_MQTT, B_MQTT, restA } = stage;
  const { see, menu, tab, button } = controls(page);
  step("the overview counts clients and their messages, but not link connections");
  const all = [await client(A_MQTT, "gateway"), await client(A2_MQTT, "archive"), await client(B_MQTT, "far")];
  await all[1].subscribe("e2e/in");
  await all[2].subscribe("e2e/out");
  await eventually(async () => assert.ok((await restA("GET", "/cluster/links/explain?topic=e2e/out")).links[0].forwarded));
  const [out, incoming] = [generator(all[0], "e2e/out", 100), generator(all[2], "e2e/in", 35)];
  await page.goto(`${A}/clients`);
  await see(".tools [role=status]", /^2 clients$/);
  await page.getByLabel("Status").selectOption("links");
  await see(".vrow", "west:routesync:");
  assert.equal(await page.locator(".vrow button").count(), 0);
  await menu("Overview");
  await see(".figures dl > div", /^Connected clients2$/);
  await see(".figures dl > div", /^Subscriptions1$/);
  await see(".figures dl > div", /^Topic filters1$/);
  const legend = (hasText) => page.locator(".legend li", { hasText }).locator("strong");
  await Promise.all([out.isShownBy(legend("Published by clients")), out.isShownBy(legend("Sent over links")), incoming.isShownBy(legend("Received over links"))]);

  step("charts survive a reload");
  const reloaded = Date.now();
  await page.reload();
  await see(".curves .curve path");
  const history = await restA("GET", "/metrics/history");
  assert.ok(history.times.some((at, index) => at < reloaded && history.series.published[index] > 0));
  const [hours] = await Promise.all([page.waitForResponse(/history\?minutes=360/), button("6 hours").click()]);
  assert.equal((await hours.json()).step_ms, 60_000);
  await page.goto(`${A}/cluster-linking/west?tab=history`);
  await out.isShownBy(legend("Sent"));
  await see(".legend li", /p99 \d/);
  await tab("Overview");
  await pausedAndDisabled(stage, out, incoming);
  all.forEach((one) => one.end());
}

async function pausedAndDisabled({ page, restA, restB }, out, incoming) {
  const { see, button, confirmed } = controls(page);
  const way = (hasText) => page.locator(".way-text", { hasText });
  step("a link paused through the API shows as paused and buffers its messages");
  await restA("POST", `${LINK}/pause`, {});
  await see(".page-actions .tag.warn", "Paused");
  await out.isShownBy(way("Not sending · buffering"));
  const count = await out.stop();
  await button("Resume").click();
  await see(`.ring-lines div:first-child dd[title="${count}"]`);

  step("a disabled link receives nothing, and the remote keeps its messages");
  await page.getByRole("switch").click();
  await confirmed("Disable");
  await see(".page-actions .tag", "Stopped");
  await eventually(async () => assert.ok((await restB("GET", "/cluster/links/link/east/metrics")).metrics.buffer.messages > 20));
  await see(".way-text", "Not receiving");
  await incoming.stop();

  step("a disabled link warns about a remote that goes on sending, as EMQX does");
  await page.route(`**${LINK}/metrics`, async (route) => {
    const json = await (await route.fetch()).json();
    json.metrics.inbound.received = Math.floor(Date.now() / 50);
    await route.fulfill({ json });
  });
  await see(".way-text", /west still sends (19|20|21)\.\d msg\/s, discarded here; disable it there too/);
  await page.unrouteAll({ behavior: "wait" });
  await page.getByRole("switch", { checked: false }).click();
  await see(".page-actions .tag", "Running");
}

export async function refusedPassword({ page, A, restA, restB }) {
  const { see, gone, fill, button, toast, tab, menu } = controls(page);
  const users = "/authentication/password_based:built_in_database/users";
  await restB("POST", users, { user_id: "east", password: "the right one" });
  step("a slow save is not mistaken for someone else's change");
  await page.goto(`${A}/cluster-linking/west?tab=settings`);
  await fill({ username: "east", password: "a wrong one" });
  let warnings;
  await page.route(`**${LINK}*`, async (route) => {
    if (route.request().method() !== "PUT") return route.continue();
    const response = await route.fetch();
    await see(".form-end", `Revision ${(await response.json()).revision}`);
    warnings = await page.locator(".conflict").count();
    await route.fulfill({ response });
  });
  await button("Update").click();
  await toast("Updated Successfully");
  await page.unrouteAll({ behavior: "wait" });
  assert.equal(warnings, 0);

  step("a password that the remote rejects is shown as an error on every page");
  await tab("Overview");
  await see(".notice.bad", "login_refused");
  for (const place of [".page-actions .tag.bad", ".way.bad + .way.bad", ".table .tag.bad"]) await see(place);
  await gone("main .busy");
  await menu("Overview");
  for (const place of [".health.bad", ".remote.bad", ".alarms .tag.bad"]) await see(place);

  step("a concurrent change shows a notice; the resolved alarm moves to the history");
  await page.goto(`${A}/cluster-linking/west?tab=settings`);
  await fill({ password: "another guess" });
  await restB("DELETE", `${users}/east`);
  await restA("PUT", LINK, { ...(await restA("GET", LINK)), name: undefined, username: undefined, password: undefined });
  await button("Discard my edits").click();
  await see(".page-actions .tag", "Running");
  await menu("Alarms");
  await see(".alarms tr:has(.tag.off)", "refuses the user name or password");
}

export async function manyLinks({ westPage: page, B, restB, shots }) {
  const { see, menu } = controls(page);
  step("fifty links that fail for one reason give one banner and one alarm, and can be listed");
  const BAD_PASSWORD = Buffer.from([0x20, 3, 0, 0x86, 0]);
  const server = await serve(createServer((socket) => socket.on("error", () => undefined).once("data", () => socket.end(BAD_PASSWORD))));
  const long = `a-${"very-long-name".repeat(12)}`;
  const names = [long, ...Array.from({ length: 49 }, (_, n) => `site-${n + 1}`)];
  const settings = { server, topics: ["site/#"], pool_size: 1, buffer: { mode: "memory" }, resource_opts: { start_timeout: "1ms" } };
  await Promise.all(names.map((name, n) => restB("POST", "/cluster/links", { name, clientid: `c${n}`, ...settings })));
  await page.setViewportSize({ width: 1024, height: 768 });
  await page.goto(B);
  await see(".health", "50 of 51");
  // The test's short-lived certificate has an alarm of its own.
  for (const place of [".notice", '.alarms tbody tr:not(:has-text("certificate_expiring"))']) {
    await see(place, "and 49 more");
    await eventually(async () => assert.equal(await page.locator(place).count(), 1));
  }
  await checkWidth(page, "overview of many links");
  await checkAxe(page, "overview of many links");
  await shot(page, shots, "overview-trouble-en");
  await page.getByRole("link", { name: "Show those 50 links" }).click();
  await see(".tools", "50 of 51");
  await checkWidth(page, "list of many links");
  await shot(page, shots, "links-filtered-en");
  await menu("Cluster Linking");
  await see(".vrow:nth-child(2)", "east");
  await page.getByLabel("Sort by").selectOption("status");
  await page.reload();
  await see(".vrow:nth-child(3) .c-name", /^site-2$/);
  await page.getByRole("link", { name: long }).click();
  await see(".ways");
  await checkWidth(page, "link with a long name");
  await page.goto("about:blank");
  await Promise.all(names.map((name) => restB("DELETE", `/cluster/links/link/${name}`)));
}
