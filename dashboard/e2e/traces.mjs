// Two clusters are linked by an invitation in their web UIs, and a trace follows messages from one to the other.
import assert from "node:assert/strict";
import { checkAxe, checkWidth, download, logIn, openPage, shot } from "./browser.mjs";
import { configure, node } from "./nodes.mjs";
import { client, controls, eventually, rest, step } from "./tools.mjs";

export async function traces({ browser, password, shots }) {
  configure('{deny, all, publish, ["fleet/keys"]}.\n{allow, all}.');
  const start = async (name) => {
    const started = await node(name, 1, ["--init", "--listen-mqtts", "127.0.0.1:0"]);
    const base = `http://${started.api}`;
    const page = await openPage(browser, base);
    await logIn(page, base, "admin", password, "/cluster-linking");
    return { ...started, base, page, address: started.mqtt["tcp:default"] };
  };
  const [us, eu] = [await start("us-east"), await start("eu-west")];
  await invitation(us, eu, shots);
  await timeline(us, eu, { password, shots });
  for (const { page, child } of [us, eu]) {
    await page.context().close();
    child.kill("SIGKILL");
  }
}

async function inspect(page, shots, name) {
  await checkAxe(page, name);
  await checkWidth(page, name);
  await shot(page, shots, name);
}

async function invitation(us, eu, shots) {
  step("one cluster invites another, and both halves of the link run");
  const [here, there] = [controls(us.page), controls(eu.page)];
  await here.button("Invite a cluster").click();
  await here.fill({ name: "eu-west", topics: "orders/#", topics_back: "fleet/#" });
  await here.field("allow_trace").selectOption("true");
  await inspect(us.page, shots, "cluster-invite-en");
  await here.confirmed("Create token");
  const token = await us.page.locator(".token pre").innerText();
  await here.confirmed("Done");
  await there.button("Accept invitation").click();
  await there.fill({ token });
  await there.confirmed("Accept");
  await there.see(".page-actions .tag", "Running");
  await here.see(".vrow", /eu-west.*Running/);
}

async function timeline(us, eu, { password, shots }) {
  step("a trace shows each message's steps in both clusters, as text");
  const { page } = us;
  const { button, confirmed, field, fill, gone, menu, see } = controls(page);
  const service = await client(eu.address, "dispatch");
  for (const filter of ["fleet/+/position", "depot/#"]) await service.subscribe(filter);
  const call = await rest(us.base, password);
  await eventually(async () => assert.equal((await call("GET", "/cluster/links/eu-west/metrics")).metrics.routers, 1));
  await menu("Trace");
  await button("Start").click();
  await see(".complaint", "Enter a client ID");
  await fill({ clientid: "truck-7" });
  await field("payloads").selectOption("true");
  await inspect(page, shots, "trace-form-en");
  await button("Start").click();
  await see(".notice", "The trace continues in eu-west");

  const truck = await client(us.address, "truck-7");
  await truck.publish("fleet/keys", "1234");
  await truck.publish("depot/door", "<img src=x onerror=alert(1)>");
  await truck.publish("fleet/7/position", '{"lat":52.37,"lon":4.90}');
  await see(".trace-steps .good", /eu-west.*acknowledged by dispatch/);
  await see(".trace-steps .warn", /eu-west.*the link's send excludes it/);
  await see(".trace-steps .bad", "denied for truck-7");
  await see(".payload", "<img src=x");
  await inspect(page, shots, "trace-en");
  const file = await download(page);
  assert.match(file.name, /^spanmq-trace-\w+\.json$/);
  assert.ok(JSON.parse(file.content).data.some((event) => event.topic === "fleet/keys" && event.event === "denied"));
  await page.reload();
  await page.getByText("Problems", { exact: true }).click();
  await see(".trace-steps .bad");
  await gone(".trace-steps", "acknowledged by dispatch");
  await page.getByText("Everything", { exact: true }).click();

  await button("中文").click();
  await see(".trace-steps", "dispatch 已确认");
  await inspect(page, shots, "trace-zh");
  await page.setViewportSize({ width: 375, height: 800 });
  await inspect(page, shots, "trace-phone-zh");
  await page.setViewportSize({ width: 1280, height: 800 });
  await button("English").click();
  await page.locator("a.back").click();
  await button("Delete truck-7").click();
  await confirmed("Delete");
  await see(".empty", "There are no traces");
  [truck, service].forEach((one) => one.end());
}
