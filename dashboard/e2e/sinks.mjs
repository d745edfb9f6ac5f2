// Creates an HTTP link in the form, and checks that it delivers a message and keeps its secret when saved again.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { checkAxe, shot } from "./browser.mjs";
import { client, controls, eventually, serve, step } from "./tools.mjs";

export async function sinks({ page, A, A_MQTT, restA, shots }) {
  step("an HTTP link is created in the form, and shows why its receiver rejects requests");
  const { field, fill, button, see, tab, toast } = controls(page);
  const requests = [];
  let status = 403;
  const receiver = createServer(async (request, response) => {
    requests.push({ token: request.headers.authorization, body: await text(request) });
    response.writeHead(status).end();
  });
  const address = await serve(receiver);
  await page.goto(`${A}/cluster-linking/create`);
  await field("protocol").selectOption("kafka");
  await see('[data-field="kafka.topic"]');
  await checkAxe(page, "kafka-form");
  await field("protocol").selectOption("http");
  await see("h1", "Create HTTP link");
  await button("Requests and batches").click();
  await button("Add topic to send").click();
  assert.equal(await page.evaluate(() => document.activeElement.dataset.field), "send.0", "the new row has the focus at once");
  await fill({ name: "hook", server: `http://${address}/in`, "send.0": "hook/#", "http.headers": "Authorization: Bearer t", "http.body": "${payload.x}" });
  page.expectRefusal("/cluster/links", 400);
  await button("Create").click();
  await see('[data-field="http.body"][aria-invalid]');
  await fill({ "http.body": '{"data": ${payload}}' });
  await checkAxe(page, "http-form");
  await shot(page, shots, "http-form-en");
  await button("Create").click();
  await eventually(() => restA("GET", "/cluster/links/hook"));

  const device = await client(A_MQTT, "hooked");
  await device.publish("hook/1", "21.5");
  device.end();
  await page.goto(`${A}/cluster-linking`);
  await page.getByRole("link", { name: "hook", exact: true }).first().click();
  await see(".notice", "refuses the credentials");
  await shot(page, shots, "http-link-en");
  await tab("Settings");
  await button("Requests and batches").click();
  assert.equal(await field("http.headers").inputValue(), "Authorization: ******");
  await fill({ "http.batch_size": "10" });
  await button("Update").click();
  await toast("Updated");
  status = 200;
  await eventually(() => assert.deepEqual(requests.at(-1), { token: "Bearer t", body: '[{"data": 21.5}]' }));
  await page.goto("about:blank");
  await restA("DELETE", "/cluster/links/hook");
}
