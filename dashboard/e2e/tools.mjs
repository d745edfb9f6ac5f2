// Helpers for all scenarios: waiting, REST calls, MQTT clients, and finding a page's controls by label.
import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { mqtt } from "./mqtt.mjs";

/** Timeout of every wait. It is generous, because only a failing test reaches it. */
export const TIMEOUT_MS = 60_000;

export const step = (text) => console.log(`${process.uptime().toFixed(0).padStart(4)} s  ${text}`);

const endings = [];
export const endAll = () => endings.splice(0).forEach((end) => end());

/** Repeats `check` until it no longer throws. */
export async function eventually(check) {
  for (const limit = Date.now() + TIMEOUT_MS; ; await sleep(200)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > limit) throw error;
    }
  }
}

/** Starts `server` on a free loopback port until the end of the run, and returns `host:port`. */
export async function serve(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  endings.push(() => server.close().closeAllConnections?.());
  return `127.0.0.1:${server.address().port}`;
}

export async function client(address, clientId, more = {}) {
  const made = await mqtt({ address, clientId, ...more });
  endings.push(made.end);
  return made;
}

/** Logs in as the administrator and returns `call(method, path, body)`, which throws on an error response. */
export async function rest(base, password) {
  const headers = { "content-type": "application/json" };
  const call = async (method, path, body) => {
    const response = await fetch(`${base}/api/v5${path}`, { method, headers, body: JSON.stringify(body) });
    const text = await response.text();
    assert.ok(response.ok, `${method} ${path}: ${response.status} ${text}`);
    return text && JSON.parse(text);
  };
  headers.authorization = `Bearer ${(await call("POST", "/login", { username: "admin", password })).token}`;
  return call;
}

/** Publishes until it is stopped, and measures the rate that it achieves. */
export function generator(publisher, topic, pauseMs) {
  const times = [];
  let on = true;
  endings.push(() => (on = false));
  const running = (async () => {
    for (; on; await sleep(pauseMs)) {
      await publisher.publish(topic, "x");
      times.push(Date.now());
    }
  })();
  // A failure is reported by `stop`.
  running.catch(() => undefined);
  return {
    /** Waits until the first number in `locator` is within 15 % of the measured publish rate. */
    isShownBy: (locator) =>
      eventually(async () => {
        const shown = Number(/[\d.]+/.exec(await locator.innerText())?.[0]);
        const real = times.filter((at) => at > Date.now() - 5000).length / 5;
        assert.ok(real > 0 && Math.abs(shown - real) <= real * 0.15, `${shown} msg/s shown, ${real} sent`);
      }),
    async stop() {
      on = false;
      await running;
      return times.length;
    },
  };
}

export function controls(page) {
  const field = (name) => page.locator(`[data-field="${name}"]`);
  const see = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
  return {
    field,
    see,
    gone: (selector, hasText) => page.locator(selector, { hasText }).first().waitFor({ state: "detached" }),
    button: (name) => page.getByRole("button", { name, exact: true }),
    confirmed: (name) => page.locator("dialog").getByRole("button", { name, exact: true }).click(),
    toast: (text) => see(".toast", text),
    async menu(name) {
      await page.locator("#menu").getByRole("link", { name, exact: true }).click();
      await see("h1", name);
    },
    tab: (name) => page.locator(".tabs a", { hasText: name }).click(),
    async fill(values) {
      for (const [name, value] of Object.entries(values)) await field(name).fill(value);
    },
  };
}
