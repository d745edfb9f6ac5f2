// Tests the busiest topics, the messages that wait in a queue or a buffer, and the support bundle.
import assert from "node:assert/strict";
import { gunzipSync } from "node:zlib";
import { checkAxe, checkWidth, download, logIn, openPage, shot } from "./browser.mjs";
import { client, controls, eventually, step } from "./tools.mjs";

const MARKUP = "<b>温度</b>";

/** Checks the page in both languages, on a phone and at its own size. */
async function inspect(page, shots, name, chinese) {
  const { button, see } = controls(page);
  const size = page.viewportSize();
  const atBothSizes = async (lang) => {
    await page.setViewportSize({ width: 375, height: 800 });
    await checkWidth(page, `${name}-phone-${lang}`);
    await shot(page, shots, `${name}-phone-${lang}`);
    await page.setViewportSize(size);
    await checkWidth(page, `${name}-${lang}`);
    await shot(page, shots, `${name}-${lang}`, false);
  };
  await checkAxe(page, name);
  await atBothSizes("en");
  await button("中文").click();
  await see("main", chinese);
  await atBothSizes("zh");
  await button("English").click();
}

const batch = (count, topic, payload) => Array.from({ length: count }, (_, n) => ({ topic: topic.replace("+", n % 5), payload, qos: 1 }));

export async function busiest({ page, A, A2_MQTT, B_MQTT, restA, password, shots }) {
  const { button, field, fill, menu, see, tab } = controls(page);
  step("the busiest topics of the cluster are ranked by bytes and by messages");
  const start = async (levels) => {
    await field("levels").selectOption(levels);
    await field("seconds").selectOption("300");
    await button("Start").click();
    await see(".sample .tag", "Counting");
  };
  await page.goto(`${A}/users`);
  await menu("Busiest Topics");
  page.expectRefusal("/topic_samples", 404);
  await fill({ link: "nowhere" });
  await button("Start").click();
  await see(".complaint", "nowhere");
  await fill({ link: "" });
  await start("2");
  const camera = await client(A2_MQTT, "camera");
  for (const _ of [1, 2, 3, 4]) await camera.publish("plant/cameras/gate", Buffer.alloc(30_000));
  await restA("POST", "/publish/bulk", [...batch(300, "fleet/positions/+", "x".repeat(120)), ...batch(90, "plant/meters/+", "x".repeat(200)), ...batch(25, "orders/new/+", "x".repeat(400)), ...batch(6, "plant/alarms/+", "fire")]);
  await see(".sample .note", "425 messages");
  await button("Stop").click();
  await see(".sample .tag", "Counted for");
  await see(".sample tbody tr:first-child", /^plant\/cameras\/#4117 KB/);
  await inspect(page, shots, "topics", "本集群发布的消息");
  await button("Most messages").click();
  await see(".sample tbody tr:first-child", /^fleet\/positions\/#300.*71%$/);

  step("a link's busiest topics are counted in each direction");
  const far = await client(B_MQTT, "far-reader");
  const topic = `e2e/busy/${MARKUP}`;
  await far.subscribe("e2e/busy/#");
  await page.goto(`${A}/cluster-linking/west`);
  await tab("Busiest Topics");
  await start("");
  await eventually(async () => {
    await camera.publish(topic, "x");
    assert.ok(far.received.length > 0);
  });
  await see('.card:has(h2:text-is("Sent to west")) tr', topic);
  await see('.card:has(h2:text-is("Received from west"))', "No messages.");
  await inspect(page, shots, "link-topics", "发往 west");
  await Promise.all([page.waitForResponse((answer) => answer.request().method() === "DELETE" && answer.ok()), menu("Overview")]);
  [camera, far].forEach((one) => one.end());

  step("the support bundle is downloaded");
  const { name, content } = await download(page);
  assert.match(name, /^spanmq-bundle-.*\.tar\.gz$/);
  const archive = gunzipSync(content);
  assert.ok(archive.includes("n3@127.0.0.1") && !archive.includes(password));
}

export async function waiting({ browser, page, A, A2_MQTT, B_MQTT, restA, password, shots }) {
  const { button, gone, see, tab } = controls(page);
  step("a session's queue is summarised and paged, and shows payloads only on request");
  const truck = await client(A2_MQTT, "truck/19", { acknowledges: false });
  await truck.subscribe("jobs/#");
  await restA("POST", "/publish/bulk", [...batch(1, "jobs/first", MARKUP), ...batch(20, "jobs/route/+", '{"stop":4}'), ...batch(24, "jobs/fuel", "42")]);
  await page.goto(`${A}/client?id=truck%2F19`);
  await tab("Queue");
  await see(".waiting [role=status]", "45 messages are waiting");
  await see(".by-topic tbody tr:first-child", /^jobs\/fuel2448 B/);
  await page.getByLabel("Group By").selectOption("2");
  await see(".by-topic tr", /^jobs\/route\/#20200 B/);
  await see(".rows li:first-child", /^jobs\/firstIn flight.* old/);
  assert.equal(await page.locator(".payload").count(), 0);
  await button("Show payloads (audited)").click();
  await see(".payload", MARKUP);
  await inspect(page, shots, "queue", "45 条消息正在等待");
  await button("Hide payloads").click();
  for (const [name, rows] of [["Next", 20], ["Next", 5], ["Previous", 20]]) {
    await button(name).click();
    await eventually(async () => assert.equal(await page.locator(".rows li").count(), rows));
  }
  await gone(".rows li", "jobs/first");

  step("a viewer sees the queue, but is offered no payloads");
  await restA("POST", "/users", { username: "onlooker", password, role: "viewer", description: "" });
  const other = await openPage(browser, A);
  await logIn(other, A, "onlooker", password, "/client?id=truck%2F19&tab=queue");
  await controls(other).see(".rows li", "jobs/first");
  assert.equal(await other.getByRole("button", { name: /payloads/ }).count(), 0);
  await other.context().close();
  await restA("DELETE", "/users/onlooker");

  step("a paused link's buffer is listed, and empties when the link resumes");
  await restA("POST", "/cluster/links", { name: "held", protocol: "mqtt", server: B_MQTT, clientid: "held", topics: [], send: ["held/#"] });
  await page.goto(`${A}/cluster-linking/held`);
  await see(".page-actions .tag", "Running");
  await button("Pause").click();
  await see(".page-actions .tag", "Paused");
  for (const name of ["a", "b", "b"]) await truck.publish(`held/${name}`, "x");
  await tab("Buffer");
  await see(".by-topic tbody tr:first-child", /^held\/b22 B/);
  await see(".rows li:first-child", /^held\/a.*from truck\/19/);
  await inspect(page, shots, "buffer", "3 条消息正在等待");
  await button("Resume").click();
  await eventually(async () => {
    await button("Refresh").click();
    await page.getByText("Nothing is waiting.").first().waitFor({ timeout: 1000 });
  });
  truck.end();
  await page.goto("about:blank");
  await restA("DELETE", "/cluster/links/held");
}
