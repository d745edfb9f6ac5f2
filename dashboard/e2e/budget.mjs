// Sets traffic classes and a cap in the link form, and checks them on the link's page and charts.
import assert from "node:assert/strict";
import { checkAxe, checkWidth, shot } from "./browser.mjs";
import { client, controls, eventually, step } from "./tools.mjs";

export async function budget({ page, A, A_MQTT, B_MQTT, restA, shots }) {
  step("a link with traffic classes and a cap shows the backlog of each class");
  const { field, fill, button, see, tab, toast } = controls(page);
  await restA("POST", "/cluster/links", { name: "metered", protocol: "mqtt", server: B_MQTT, clientid: "metered", topics: [], send: ["plant/#"] });
  await page.goto(`${A}/cluster-linking`);
  await page.getByRole("link", { name: "metered", exact: true }).first().click();
  await tab("Settings");
  await button("Traffic classes and bandwidth cap").click();
  await button("Add class").click();
  await button("Add class").click();
  await fill({ "cap.rate": "2KB", "cap.volume": "500MB/month", "classes.1.name": "readings", "classes.1.topics": "plant/#", "classes.2.name": "Alarms", "classes.2.topics": "plant/alarm" });
  await field("classes.2.priority").selectOption("9");
  await field("classes.2.exempt").selectOption("true");
  await button("Move up class 2").click();
  page.expectRefusal("/cluster/links", 400);
  await button("Update").click();
  await see('[data-field="classes.1.name"][aria-invalid]');
  await fill({ "classes.1.name": "alarms", "cap.rate": "2KB/s" });
  await checkAxe(page, "class-form");
  await shot(page, shots, "class-form-en");
  await button("Update").click();
  await toast("Updated");
  const { classes, cap } = await restA("GET", "/cluster/links/metered");
  assert.deepEqual([classes[0], cap], [{ name: "alarms", topics: ["plant/alarm"], priority: 9, exempt: true }, { rate: "2KB/s", volume: "500MB/month" }]);

  const device = await client(A_MQTT, "meter");
  for (let number = 0; number < 3000; number += 1) await device.publish(`plant/${number % 20}`, JSON.stringify({ number, value: Math.random() }));
  await device.publish("plant/alarm", "fire");
  device.end();
  await tab("Overview");
  await see(".budget", "of 500 MB");
  await see(".budget tr", /alarms90 \(0 B\)––1/);
  await eventually(async () => assert.doesNotMatch(await page.locator(".budget tr", { hasText: "readings" }).innerText(), /Not shrinking|\b0 ms/));
  await checkAxe(page, "link-classes");
  await checkWidth(page, "link-classes");
  if (shots) await page.locator(".budget").screenshot({ path: `${shots}/link-classes-en.png` });
  await tab("Charts");
  await page.getByLabel("Class", { exact: true }).selectOption("readings");
  await see(".curves .legend", /Network traffic [1-9][\d.]* K?B/);
  await shot(page, shots, "class-charts-en");
  await page.goto("about:blank");
  await restA("DELETE", "/cluster/links/metered");
}
