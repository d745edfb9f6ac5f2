// Tests the diagnostic pages: the routes of a link, the topic tester and the client list.
import assert from "node:assert/strict";
import { mqtt } from "./mqtt.mjs";
import { eventually } from "./tools.mjs";

const rowsOf = (page) => page.locator(".vrow");
const only = (page, text) =>
  page.waitForFunction((wanted) => {
    const rows = [...document.querySelectorAll(".vrow")];
    return rows.length === 1 && rows[0].textContent.includes(wanted);
  }, text);

/** Lists and searches the routes learnt from the remote, then lists those announced to it. */
export async function browseRoutes(page, { link, subscriber, here }) {
  for (const filter of ["e2e/rooms/+/temperature", "e2e/halls/#"]) await subscriber.subscribe(filter);
  await here.subscribe("e2e/here/#");
  const card = page.locator(".card", { has: page.getByRole("heading", { name: "Routes", exact: true }) });
  const until = (text) =>
    eventually(async () => {
      await card.getByRole("button", { name: "Refresh" }).click();
      await card.locator(".vrow", { hasText: text }).waitFor({ timeout: 2000 });
    });
  await until("e2e/halls/#");
  await until("e2e/rooms/+/temperature");
  assert.ok((await rowsOf(page).count()) >= 3, "all filters of the remote");
  await card.locator(".search input").fill("rooms");
  await only(page, "e2e/rooms/+/temperature");
  assert.match(await rowsOf(page).first().innerText(), /n1@/, "the node of the remote is named");
  await card.getByRole("button", { name: "Clear the search" }).click();
  await card.getByRole("button", { name: "Local subscriptions" }).click();
  await until("e2e/here/#");
  assert.ok(page.url().endsWith(`/cluster-linking/${link}?tab=routes`));
}

/** Runs the topic tester on a topic with a plain subscriber, a shared group on two nodes, and a remote subscriber. */
export async function testTopic(page, base, { link, one, other }) {
  await one.subscribe("e2e/tested/+");
  for (const client of [one, other]) await client.subscribe("$share/workers/e2e/tested/#");
  await page.goto(`${base}/topic-tester`);
  await page.locator('[data-field="topic"]').fill("e2e/tested/7");
  await page.keyboard.press("Enter");
  const row = (text) => page.locator(".rows li", { hasText: text });
  await row("e2e/tested/+").first().waitFor();
  assert.match(await row("e2e/tested/+").first().innerText(), /n1@/, "the node of a plain subscriber");
  const group = await row("$share/workers/e2e/tested/#").innerText();
  for (const node of [/n1@\S+ \(1\)/, /n2@\S+ \(1\)/]) assert.match(group, node, "members of the group by node");
  await row(link).getByText("Forwarded", { exact: true }).waitFor();
  await page.locator('[data-field="topic"]').fill("elsewhere/7");
  await page.keyboard.press("Enter");
  await row(link).getByText("Not forwarded").waitFor();
  await row(link).getByText("no filter that the remote asked for matches").waitFor();
  await page.getByText("No local subscribers.").waitFor();
}

/** Finds a client of another node, views its subscriptions, and disconnects it. */
export async function endClient(page, base, address) {
  const client = await mqtt({ address, clientId: "e2e-to-be-ended" });
  await client.subscribe("e2e/ended/#");
  await page.goto(`${base}/clients`);
  await page.locator(".search input").fill("to-be-en");
  await only(page, "e2e-to-be-ended");
  await page.reload();
  await only(page, "e2e-to-be-ended");
  await page.getByRole("link", { name: "1 subscription of e2e-to-be-ended" }).click();
  await only(page, "e2e/ended/#");
  await page.goBack();
  await only(page, "e2e-to-be-ended");
  await page.getByRole("button", { name: "Disconnect e2e-to-be-ended" }).click();
  await page.locator("dialog").getByRole("button", { name: "Disconnect", exact: true }).click();
  await page.locator(".toast", { hasText: "Client disconnected" }).waitFor();
  await client.ended;
  await page.getByText("Nothing matches").waitFor();
}
