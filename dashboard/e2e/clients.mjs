// Tests the client detail page, retained messages, and publishing and subscribing from the UI.
import assert from "node:assert/strict";
import { checkAxe, checkWidth, shot } from "./browser.mjs";
import { endClient } from "./looks.mjs";
import { client, controls, eventually, step } from "./tools.mjs";

const MARKUP = "<b>温度</b>";

export async function clients({ page, A, A_MQTT, A2_MQTT, restA, shots }) {
  const { see, menu, button } = controls(page);
  step("slow clients and full queues are listed first; a client's page shows counters and denied actions");
  const odd = `../a b?c#d%2F${MARKUP}${"x".repeat(150)}`;
  const stuck = { acknowledges: false };
  const all = [await client(A2_MQTT, "truck-17", stuck), await client(A_MQTT, "truck-18", stuck), await client(A_MQTT, odd)];
  for (const [index, count] of [300, 1200].entries()) {
    await all[index].subscribe(`orders/${index}`);
    await restA("POST", "/publish/bulk", Array(count).fill({ topic: `orders/${index}`, qos: 1 }));
  }
  await assert.rejects(all[0].subscribe("secret/#"));
  for (const _ of [1, 2]) await all[0].publish("secret/plan", "x");
  await page.goto(`${A}/clients`);
  await see(".vrow:nth-child(1)", /truck-17.*Slow/);
  await see(".vrow:nth-child(2)", /truck-18.*Queue full/);
  await page.getByRole("link", { name: odd }).click();
  await see(".facts", "MQTT 3.1.1");
  assert.equal(await page.locator("h1").textContent(), odd);
  await checkWidth(page, "client with a long ID");
  await button(`Disconnect ${odd}`).click();
  await controls(page).confirmed("Disconnect");
  await all[2].ended;
  await page.getByRole("link", { name: "truck-17", exact: true }).click();
  const got = all[0].received.length;
  for (const fact of [`Queued${300 - got}`, `In flight${got}`, "Keep-alive60 s", "ExpiresOn disconnect", "Connected since2.*"]) await see(".facts div", new RegExp(`^${fact}$`));
  await see(".facts div", new RegExp(`^In-flight window${got}$`));
  await see(".notice", /window is full.*raise mqtt\.max_inflight/);
  await see("tr", "orders/0");
  await see("tr", /Subscribesecret\/#.*acl\.conf/);
  await see('tr:has(td > :text-is("2"))', "secret/plan");
  await checkAxe(page, "slow client");
  await shot(page, shots, "client-slow-en");
  await page.getByRole("link", { name: "Check" }).first().click();
  await button("Check").click();
  await see(".decision", /Denied.*acl\.conf, line 2/);
  all.forEach((one) => one.end());
  await endClient(page, A, A2_MQTT);

  step("a list shows a skeleton while it loads, and no count if loading fails");
  await menu("Routes");
  page.expectRefusal("/api/v5/clients", 500);
  const fail = (route) => see(".loading .ghost").then(() => route.fulfill({ status: 500, json: { code: "INTERNAL_ERROR", message: "broken" } }));
  await page.route("**/api/v5/clients?*", fail, { times: 1 });
  await menu("Clients");
  await see(".notice.bad", "broken");
  assert.equal(await page.locator(".tools [role=status]").innerText(), "");
}

export async function messages(stage) {
  const { page, A, A2_MQTT, B_MQTT, restA, shots } = stage;
  const { see, menu, button, fill, field, toast } = controls(page);
  step("publishing and subscribing from the UI works across nodes and links, and is rate-limited and audited");
  const [near, far] = [await client(A2_MQTT, "thermostat"), await client(B_MQTT, "remote-sensor")];
  await near.subscribe("e2e/room/set");
  await near.publish("e2e/room/firmware", Buffer.alloc(200_000, 0xfe), true);
  await page.goto(`${A}/console`);
  await fill({ filter: "e2e/room/#", topic: "e2e/room/set", payload: MARKUP });
  await button("Subscribe").click();
  await see(".feed li", /Retained.*fe fe.*First 4.0 KB of 195 KB/);
  await field("retain").selectOption("true");
  await button("Publish").click();
  await toast("Published");
  await see(".feed .payload", MARKUP);
  await eventually(() => assert.deepEqual(near.received, ["e2e/room/set"]));
  await eventually(async () => {
    await far.publish("e2e/room/outside", '{"celsius": 21.5}');
    await page.getByText("e2e/room/outside").first().waitFor({ timeout: 1000 });
  });
  await checkAxe(page, "console with messages");
  await shot(page, shots, "console-messages-en");
  await button("Unsubscribe").click();
  await fill({ filter: "flood" });
  await button("Subscribe").click();
  await see(".feed .tag", "Subscribed");
  await restA("POST", "/publish/bulk", Array(500).fill({ topic: "flood" }));
  const number = async (selector) => parseInt(await page.locator(selector).innerText());
  await eventually(async () => assert.equal((await number(".feed .note")) + (await number(".feed .notice")), 500));
  await menu("Audit Log");
  for (const action of ["publish", "subscribe"]) await see("tr", new RegExp(`admin.*POST /console/${action}.*e2e/room/`, "s"));
  assert.ok(!(await page.locator("main").textContent()).includes(MARKUP));
  await eventually(async () => assert.deepEqual((await restA("GET", "/clients?like_clientid=web-ui")).data, []));
  await retained(stage);
}

async function retained({ page, restA }) {
  const { see, gone, menu, button, confirmed } = controls(page);
  step("retained messages are found, read and deleted");
  await restA("POST", "/publish/bulk", Array.from({ length: 250 }, (_, n) => ({ topic: `meters/${n}/state`, payload: "online", retain: true, qos: 1 })));
  await menu("Retained Messages");
  await see(".tools", "252 messages");
  await page.locator(".search input").fill("e2e/#/x");
  await see(".tools", "# must be the last level");
  await page.locator(".search input").fill("e2e/+/set");
  await see(".tools [role=status]", /^1 message$/);
  await button("View e2e/room/set").click();
  await see("dialog .payload", MARKUP);
  await checkAxe(page, "retained message");
  await confirmed("Close");
  await button("Delete e2e/room/set").click();
  await confirmed("Delete");
  await gone(".vrow");
  await assert.rejects(restA("GET", "/retainer/message/e2e%2Froom%2Fset"), /404/);
}
