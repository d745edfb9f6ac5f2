// Tests a link's life cycle: setting up both sides in the UI, its pages, and the UI after a node failure.
import assert from "node:assert/strict";
import { once } from "node:events";
import { checkBelowPath } from "./below.mjs";
import { checkAxe, shot } from "./browser.mjs";
import { checkLabels } from "./labels.mjs";
import { browseRoutes, testTopic } from "./looks.mjs";
import { folder } from "./nodes.mjs";
import { linkOverTls } from "./tls.mjs";
import { client, controls, eventually, step } from "./tools.mjs";

export async function setUpLink(stage) {
  await firstHalf(stage);
  await secondHalf(stage);
}

async function firstHalf({ page, A, B_MQTT }) {
  const { field, button, toast, see, confirmed } = controls(page);
  step("the form reports missing fields without asking the server");
  await page.goto(`${A}/cluster-linking`);
  await button("Create").first().click();
  await button("Create").click();
  await page.getByText("Cluster Name is required.").waitFor();
  await page.waitForFunction(() => document.activeElement?.dataset.field === "name");

  step("a validation error from the server appears at its field");
  await field("name").fill("east");
  await field("server").fill("remote.example:99999");
  await button("Add topic").click();
  await field("topics.0").fill("e2e/#");
  await button("Add topic").click();
  await field("topics.1").fill("e2e/#/wrong");
  page.expectRefusal("/api/v5/cluster/links", 400);
  await button("Create").click();
  await page.locator('.field.wrong:has([data-field="server"])').waitFor();
  // If the user moves to another field immediately, the focus must not jump to the first error.
  await field("clientid").focus();
  await page.waitForTimeout(200);
  assert.equal(await page.evaluate(() => document.activeElement?.dataset.field), "clientid");

  step("Back asks before it discards the form");
  await page.evaluate(() => history.back());
  await confirmed("Cancel");
  await see("h1", "Create cluster link");
  assert.match(page.url(), /create$/);
  assert.equal(await field("topics.0").inputValue(), "e2e/#");

  step("the corrected form creates the link");
  await field("name").fill("west");
  await field("server").fill(B_MQTT);
  await field("clientid").fill(`clink-east-`);
  // Fill both fields before the next render, as a password manager does.
  const login = { username: "from-a-manager", password: "of a manager" };
  await page.evaluate((values) => {
    for (const [name, value] of Object.entries(values)) {
      const input = document.querySelector(`[data-field="${name}"]`);
      input.value = value;
      input.dispatchEvent(new Event("input", { bubbles: true }));
    }
  }, login);
  for (const name of Object.keys(login)) {
    assert.equal(await field(name).inputValue(), login[name]);
    await field(name).fill("");
  }
  await button("Remove topic 2").click();
  await button("Test").click();
  await see(".verdict.warn", "west is reachable");
  await button("Create").click();
  await toast("Created Successfully");
}

async function secondHalf({ page, westPage, B, A_MQTT, A2_MQTT, restA, shots }) {
  const [east, west] = [controls(page), controls(westPage)];
  step("a one-sided link shows a warning, and its copied settings create the remote's link");
  await east.see(".notice.warn", "west is reachable. Next, create a link to this cluster on west");
  await east.see(".page-actions .tag.warn", "Waiting for remote");
  await east.gone("main .bad");
  await shot(page, shots, "other-side-en");
  await east.button("Copy settings").click();
  await east.see("button", "Copied");
  const copied = await page.evaluate(() => navigator.clipboard.readText());
  await westPage.goto(`${B}/cluster-linking/create`);
  await west.button("Paste settings").click();
  await west.fill({ pasted: "something else" });
  await west.confirmed("Fill in the form");
  await west.see(".complaint", "not link settings");
  await checkAxe(westPage, "paste settings");
  await west.fill({ pasted: copied });
  await west.confirmed("Fill in the form");
  await west.button("Add topic").click();
  await west.fill({ "topics.0": "e2e/#" });
  const offered = (await west.field("server").inputValue()).split(",");
  assert.equal(offered.length, (await restA("GET", "/cluster")).nodes.length);
  assert.ok(offered.includes(A_MQTT) && offered.includes(A2_MQTT), offered.join());
  await west.button("Create").click();
  await west.see(".page-actions .tag", "Running");
  await westPage.goto("about:blank");
  await east.see(".page-actions .tag", "Running");

  step("resolved errors are collapsed, and one click adds an inbound rule for the remote");
  await east.tab("Events");
  await east.see("details.past:not([open])", /Resolved.*unknown_cluster/);
  await east.see(".course-row rect.good");
  await east.tab("Overview");
  await east.button("Only accept west*").click();
  await east.gone(".notice");
  assert.equal((await restA("GET", "/cluster/links/link/west")).inbound.clientid_prefix, "west");
}

export async function linkPages(stage) {
  const { page, browser, A, A_MQTT, A2_MQTT, B_MQTT, password, west } = stage;
  const { see, tab, menu } = controls(page);
  step("a healthy link has a short page and shows Running everywhere");
  await page.goto(`${A}/cluster-linking/west`);
  await eventually(async () => assert.deepEqual([...new Set(await page.locator("main .tag, .way strong, .table td:nth-child(3)").allInnerTexts())], ["Running"]));
  const height = await page.evaluate(() => document.documentElement.scrollHeight);
  assert.ok(height < 1300, `${height} px`);

  step("routes of both directions are listed; the topic tester shows a message's recipients");
  const [subscriber, one, other] = [await client(B_MQTT, "dashboard"), await client(A_MQTT, "worker-1"), await client(A2_MQTT, "worker-2")];
  await subscriber.subscribe("e2e/#");
  await tab("Routes");
  await browseRoutes(page, { link: "west", subscriber, here: one });
  await testTopic(page, A, { link: "west", one, other });

  step("labels and their order are those of LINK-SPEC 7, in both languages");
  await checkLabels(browser, A, { user: "admin", password, link: "west" });

  step("the connection test names each missing TLS setting; certificates show their expiry");
  await linkOverTls(page, A, { link: "west", address: west.mqtt["ssl:e2e"], folder });
  await menu("Certificates");
  await see("tr:has(.tag.warn)", /MQTT listener.*CN=server.*n3@.*20 days left/);
  await see("tr:has(.tag.good)", /CA for a cluster link.*e2e authority.*364 days left/);

  step("the UI works under a proxy's path prefix");
  await checkBelowPath(browser, A, { user: "admin", password, link: "west" });
  await keyboard(stage);
}

async function keyboard({ page, A }) {
  step("links can be operated with the keyboard");
  await page.goto(`${A}/cluster-linking`);
  await page.getByRole("switch").first().focus();
  await page.keyboard.press("Space");
  await page.locator("dialog[open]").waitFor();
  await page.keyboard.press("Escape");
  await page.locator("dialog[open]").waitFor({ state: "detached" });
  await page.goto(A);
  await page.locator(".topology a", { hasText: "west" }).focus();
  await page.keyboard.press("Enter");
  await page.waitForURL(`**/cluster-linking/west`);
  await page.goBack();
  await page.locator(".topology").waitFor();
}

export async function nodeDown(stage) {
  const { page, A, east, restA } = stage;
  const { field, button, toast, see, confirmed, menu, tab } = controls(page);
  step("a killed node is marked, and the link still runs");
  await page.goto(`${A}/cluster-linking/west`);
  east[2].child.kill("SIGKILL");
  await once(east[2].child, "exit");
  await see("tr.partial", "Not responding");
  await see(".card:has(.stats) .note", "2 of 3 nodes responded");
  await see(".page-actions .tag", "Running");
  await page.goto(A);
  await see("tr", /DegradedThe copy on n3@.*2 of 3/);
  await page.goto(`${A}/cluster-linking/west`);

  step("the result of a connection test is visible on a small screen; Back can discard changes");
  await page.setViewportSize({ width: 1024, height: 768 });
  await tab("Settings");
  await field("server").fill(east[2].mqtt["tcp:default"]);
  await button("Test").click();
  await see(".verdict.bad", "Test failed at: TCP connection");
  for (const part of await page.locator(".verdict, .verdict + .notice").all()) {
    const [box, footer] = [await part.boundingBox(), await page.locator(".form-end").boundingBox()];
    assert.ok(box.y > 54 && box.y + box.height <= Math.min(footer.y, 768), JSON.stringify({ box, footer }));
  }
  await page.evaluate(() => history.back());
  await confirmed("Discard changes");
  await see(".ways");

  step("editing a link reports all invalid values at once, and saves valid ones");
  await page.goto(`${A}/cluster-linking/west?tab=settings`);
  await button("Advanced Settings").click();
  page.expectRefusal(`/api/v5/cluster/links/`, 400);
  await field("pool_size").fill("0");
  await field("max_inflight").fill("many");
  await button("Update").click();
  for (const [name, valid] of Object.entries({ pool_size: "2", max_inflight: "32" })) {
    await page.locator(`.field.wrong:has([data-field="${name}"])`).waitFor();
    await field(name).fill(valid);
  }
  await button("Update").click();
  await toast("Updated Successfully");
  assert.equal((await restA("GET", "/cluster/links/link/west")).pool_size, 2);

  await interruptions(stage);
  await see(".alarms tr", "member_unreachable");

  step("a link is deleted from the list");
  await menu("Cluster Linking");
  await button("Delete west").click();
  await confirmed("Delete");
  await toast("Deleted Successfully");
  assert.deepEqual(await restA("GET", "/cluster/links"), []);
}

async function interruptions({ page, A, password }) {
  const { button, see } = controls(page);
  step("logging in after a session has expired returns to the same page");
  await page.evaluate(() => {
    const value = JSON.parse(localStorage.getItem("spanmq.session"));
    localStorage.setItem("spanmq.session", JSON.stringify({ ...value, token: "no.such.token" }));
  });
  page.expectRefusal("/api/v5/", 401);
  await page.reload();
  await see(".login-over", "Your session has expired. Log in to continue.");
  await page.locator("input[autocomplete=username]").fill("admin");
  await page.locator("input[autocomplete=current-password]").fill(password);
  await page.keyboard.press("Enter");
  await page.locator(".login-over").waitFor({ state: "detached" });
  assert.match(page.url(), /tab=settings/);

  step("a lost connection shows a banner and keeps the page");
  await page.goto(`${A}/`);
  await page.locator(".health").waitFor();
  page.expectRefusal("/api/v5/", "ERR_INTERNET_DISCONNECTED");
  await page.context().setOffline(true);
  await see(".banner", "Data may be out of date. Reconnecting…");
  assert.ok(await page.locator(".health").isVisible());
  await page.context().setOffline(false);
  // The page may already have reconnected by itself, in which case the button is gone.
  await button("Try again").click({ timeout: 5_000 }).catch(() => undefined);
  await page.locator(".banner").waitFor({ state: "detached" });
}
