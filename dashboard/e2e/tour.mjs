// Visits the pages in both languages and themes, at laptop and phone sizes. Checks accessibility, width and texts, and
// takes screenshots.
import assert from "node:assert/strict";
import { checkAxe, checkWidth, logIn, openPage, shot } from "./browser.mjs";
import { folder } from "./nodes.mjs";
import { sign } from "./tls.mjs";
import { client, controls, generator, step } from "./tools.mjs";

const LINK = "/cluster-linking/west";
const PLAIN = ["sites", "clients", "subscriptions", "routes", "retained", "console", "trace", "topics", "alarms", "certificates", "mqtt-users", "rules", "users", "api-keys", "audit", "banned", "listeners", "join-tokens"];
const PAGES = {
  ...Object.fromEntries(PLAIN.map((name) => [name, `/${name}`])),
  "client": "/client?id=meter-1",
  "queue": "/client?id=meter-1&tab=queue",
  "tester": "/topic-tester?topic=e2e/out",
  "links": "/cluster-linking",
  "create": "/cluster-linking/create",
  "settings": `${LINK}?tab=settings`,
  "link-routes": `${LINK}?tab=routes`,
  "link-events": `${LINK}?tab=events`,
  "link-charts": `${LINK}?tab=history`,
  "detail": LINK,
  "overview": "/",
};
const CHINESE = { "clients": /共 \d+ 个客户端/, "settings": "对端配置", "link-routes": "远程订阅本地订阅", "link-charts": "最早消息已等待", "detail": "来自远程集群的路由" };

/** The display variants to check. `pictures` lists the pages to take screenshots of; by default, all. */
const CHECKED = [
  { name: "en-laptop", lang: "en", width: 1024, height: 768, pictures: [] },
  { name: "zh-dark-phone", lang: "zh", theme: "dark", width: 390, height: 844, pictures: ["detail"] },
  { name: "en-dark", lang: "en", theme: "dark", only: ["overview", "detail", "links", "clients"], pictures: ["overview"] },
  { name: "en-phone", lang: "en", width: 390, height: 844, only: ["overview", "detail", "links", "create"], pictures: [] },
];
const MAIN = ["clients", "subscriptions", "routes", "tester", "links", "create", "settings", "detail", "overview"];
const PICTURED = [
  { name: "en", lang: "en", only: [...MAIN, "retained", "alarms", "certificates", "rules", "api-keys", "audit", "link-charts"] },
  { name: "zh", lang: "zh", only: MAIN },
];

export async function tour(stage) {
  const { page, A_MQTT, B_MQTT, shots } = stage;
  await details(stage);
  await sessionHomes(stage);
  await page.goto("about:blank");
  const [near, far] = [await client(A_MQTT, "meter-1"), await client(B_MQTT, "meter-2")];
  await near.subscribe("e2e/in");
  await far.subscribe("e2e/out");
  const traffic = shots ? [generator(near, "e2e/out", 80), generator(far, "e2e/in", 40)] : [];
  for (const look of [...CHECKED, ...(shots ? PICTURED : [])]) await visit(stage, look);
  if (shots) await mainPicture(stage);
  for (const one of traffic) await one.stop();
}

/** The overview down to its nodes, after the test's certificate is renewed so that no alarm is active. */
async function mainPicture({ browser, east, configureEast, A, password, shots }) {
  sign(folder, "server", 365);
  // Other clusters have since overwritten the shared configuration file.
  configureEast();
  for (const { child } of east) child.kill("SIGHUP");
  const page = await openPage(browser, A);
  const { see, gone } = controls(page);
  await logIn(page, A, "admin", password);
  await see(".health.good");
  await see(".arrow-text", /\d msg/);
  await gone(".loading, .ghost, .chart:empty");
  const { y, height } = await page.getByRole("region", { name: "Nodes", exact: true }).boundingBox();
  await page.setViewportSize({ width: 1280, height: Math.round(y + height) + 15 });
  await shot(page, shots, "overview-en", false);
  await page.context().close();
}

async function visit({ browser, A, password, shots }, look) {
  step(`all pages in variant ${look.name}`);
  const page = await openPage(browser, A, look);
  const { see, gone } = controls(page);
  const inspect = async (name) => {
    const label = `${name}-${look.name}`;
    if (shots && (look.pictures?.includes(name) ?? true)) {
      // Wait for the rates, which appear only after the second poll.
      await gone(".way-text, .arrow-text", "–");
      await shot(page, shots, label);
    }
    if (CHECKED.includes(look)) await checkAxe(page, label);
    await checkWidth(page, label);
  };
  await page.goto(A);
  await see("button", "Example ID");
  await inspect("login");
  await logIn(page, A, "admin", password, "/users");
  for (const name of look.only ?? Object.keys(PAGES)) {
    await page.goto(A + PAGES[name]);
    await see(name === "tester" ? ".rows li" : ".frame h1");
    await gone(".loading, .ghost, .chart:empty");
    if (look.lang === "zh" && CHINESE[name]) await see("main", CHINESE[name]);
    await inspect(name);
  }
  await page.context().close();
}

async function details({ page, A, restA }) {
  const { see, button } = controls(page);
  step("version, licence, API page, compressed files, errors in Chinese");
  await page.goto(`${A}/topic-tester?topic=a/%2B`);
  await see(".menu-foot", `SpanMQ ${(await restA("GET", "/status")).version} · Apache-2.0`);
  const [docs] = await Promise.all([page.context().waitForEvent("page"), page.getByRole("link", { name: "API reference" }).click()]);
  await controls(docs).see("details.operation");
  await docs.close();
  await button("中文").click();
  await see(".complaint", "主题名不能包含通配符");
  let bytes = 0;
  for (const file of ["app.js", "style.css"]) {
    const answer = await fetch(`${A}/assets/${file}`);
    await answer.text();
    assert.equal(answer.headers.get("content-encoding"), "gzip");
    bytes += Number(answer.headers.get("content-length"));
  }
  step(`${bytes} bytes on the wire`);
  assert.ok(bytes < 150_000);
}

/** Checks the real session homes, then mocked responses for states that a healthy cluster does not have. */
async function sessionHomes({ page, A }) {
  const { see, button } = controls(page);
  step("the session homes card is shown only if there are homes");
  await page.goto(A);
  await see("tr", /3 of 3n1@.*n2@.*n3@/);
  const copy = (node, more) => ({ node, zone: null, in_sync: true, progress: 1, problem: null, ...more });
  const copies = [copy("n2", { zone: "a" }), copy("n3", { in_sync: false, progress: 0.4 }), copy("n1", { in_sync: false, problem: "not reachable" })];
  const homes = [{ home: "n1", name: "n1", sessions: 7, moving_to: null, server: "n2", state: "degraded", advice: "Start n1 again.", copies }];
  const rest = { copies: 3, balance: true, balancing: { state: "uneven", moves: [] }, nodes: [] };
  for (const json of [{ ...rest, homes: [] }, { ...rest, homes }]) {
    await page.route("**/cluster/homes", (route) => route.fulfill({ json }));
    await Promise.all([page.waitForResponse("**/cluster/homes"), page.goto(A)]);
    await see(".health");
    if (json.homes.length === 0) assert.equal(await page.getByText("Session homes").or(page.getByRole("alert")).count(), 0);
  }
  await see("tr", /n17n2DegradedStart n1 again.1 of 3n2 \(zone a\).*40%.*not reachable/);
  await see(".card", /spread unevenly.*Rebalance/);
  await checkAxe(page, "session homes");
  await button("中文").click();
  await see(".card", /会话归属.*副本不足/);
  await page.unrouteAll({ behavior: "wait" });
}
