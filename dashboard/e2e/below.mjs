// Tests the dashboard behind a reverse proxy that strips a path prefix, as nginx and others do.
import assert from "node:assert/strict";
import { createServer, request } from "node:http";
import { faults, logIn, openPage } from "./browser.mjs";
import { serve } from "./tools.mjs";

const PREFIX = "/ops/mq";

/** Starts a proxy that forwards only requests under PREFIX, to the node that `pick` returns for the path. */
export async function proxy(pick) {
  const server = createServer((asked, answer) => {
    if (!asked.url.startsWith(`${PREFIX}/`)) {
      answer.writeHead(404).end("outside the path prefix");
      return;
    }
    const path = asked.url.slice(PREFIX.length);
    const passed = request(pick(path) + path, { method: asked.method, headers: asked.headers });
    passed.on("response", (got) => {
      answer.writeHead(got.statusCode, got.headers);
      got.pipe(answer);
    });
    passed.on("error", () => answer.destroy());
    answer.on("close", () => passed.destroy());
    asked.pipe(passed);
  });
  return `http://${await serve(server)}${PREFIX}`;
}

export async function checkBelowPath(browser, target, { user, password, link }) {
  const base = await proxy(() => target);
  const page = await openPage(browser, base);
  try {
    const before = faults.length;
    await logIn(page, base, user, password);
    await page.locator(".topology a", { hasText: link }).click();
    await page.waitForURL(`${base}/cluster-linking/${encodeURIComponent(link)}`);
    // Reload a nested URL, to check that assets resolve against the base path and not against the page.
    await page.reload();
    await page.locator(".page-actions .tag", { hasText: "Running" }).waitFor();
    await page.getByRole("link", { name: "Clients", exact: true }).click();
    await page.waitForURL(`${base}/clients`);
    await page.goBack();
    await page.locator(".page-actions .tag", { hasText: "Running" }).waitFor();
    await page.goto(`${base}/api-docs`);
    await page.locator("details.operation").first().click();
    assert.match(await page.locator("details.operation pre").first().textContent(), new RegExp(`${base}/api/v5/`));
    assert.deepEqual(faults.slice(before), []);
  } finally {
    await page.context().close();
  }
}
