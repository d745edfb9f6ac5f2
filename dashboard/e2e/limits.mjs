// Tests finding and banning a noisy client, the listeners and join token pages, and tables at phone width.
import assert from "node:assert/strict";
import { checkAxe, shot } from "./browser.mjs";
import { client, controls, step } from "./tools.mjs";

export async function limits({ page, A, A_MQTT, A2_MQTT, shots }) {
  const { see, gone, menu, button, fill, confirmed } = controls(page);
  step("the busiest client is listed first, its ID cannot reverse the text direction, and a ban disconnects it");
  const [quiet, noisy] = [await client(A_MQTT, "a-quiet"), await client(A2_MQTT, "noisy\u202egnp.exe")];
  for (let count = 0; count < 300; count++) await noisy.publish("noise", "x");
  await page.goto(`${A}/clients`);
  await page.getByLabel("Order").selectOption("messages");
  await see(".vrow:nth-child(1)", /noisy<U\+202E>gnp\.exe.*300/);
  await shot(page, shots, "clients-top-en");
  await page.locator(".vrow:nth-child(1) a").first().click();
  await button(/^Disconnect/).click();
  await see("dialog", "noisy<U+202E>gnp.exe");
  await confirmed("Cancel");
  await button("Ban").click();
  await fill({ reason: "floods" });
  await confirmed("Save");
  await noisy.ended;
  await menu("Banned Clients");
  await see(".vrow", /noisy.*Client ID.*floods \(admin\)/);
  await checkAxe(page, "bans");
  await shot(page, shots, "bans-en");
  await button(/^Delete noisy/).click();
  await confirmed("Delete");
  await gone(".vrow");
  quiet.end();

  step("the listeners and join token pages load");
  await menu("Listeners");
  await see("tr", /tcp:default.*Not checked/s);
  await checkAxe(page, "listeners");
  await menu("Join Tokens");
  await see("main", "No join tokens");
  await checkAxe(page, "join tokens");
  await phoneTables(page, A, shots);
}

async function phoneTables(page, A, shots) {
  step("at phone width no table column is off screen");
  const before = page.viewportSize();
  await page.setViewportSize({ width: 375, height: 800 });
  for (const path of ["alarms", "certificates", "users", "api-keys", "audit", "listeners"]) {
    await page.goto(`${A}/${path}`);
    await page.locator("table, .empty").first().waitFor();
    const hidden = await page.locator(".scroll").evaluateAll((all) => all.map((box) => box.scrollWidth - box.clientWidth));
    assert.ok(hidden.every((pixels) => pixels <= 0), `${path}: ${hidden}`);
    await shot(page, shots, `${path}-phone-en`);
  }
  await page.setViewportSize(before);
}
