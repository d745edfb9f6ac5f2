// Browser helpers that fail the run on console errors, requests to other origins and axe violations.
import { mkdirSync, readFileSync } from "node:fs";
import { chromium } from "playwright-core";
import { TIMEOUT_MS } from "./tools.mjs";

const axe = readFileSync(new URL(import.meta.resolve("axe-core/axe.min.js")), "utf8");

export const faults = [];

/** A log of API requests, printed when a run fails. */
export const trace = [];

export async function openBrowser() {
  return chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });
}

/** @param {{lang?: "en"|"zh", theme?: "light"|"dark", width?: number, height?: number, provider?: string}} look */
export async function openPage(browser, base, { lang = "en", theme = "light", width = 1280, height = 900, provider } = {}) {
  const context = await browser.newContext({ viewport: { width, height }, ignoreHTTPSErrors: !!provider, permissions: ["clipboard-read", "clipboard-write"] });
  context.setDefaultTimeout(TIMEOUT_MS);
  await context.addInitScript(([l, t]) => {
    if (location.protocol !== "http:") return;
    localStorage.setItem("spanmq.lang", l);
    localStorage.setItem("spanmq.theme", t);
  }, [lang, theme]);
  const page = await context.newPage();
  const own = new URL(base).origin;
  const note = (mark) => (request) => {
    const url = new URL(request.url());
    if (url.pathname.startsWith("/api/")) trace.push(`${new Date().toISOString().slice(17, 23)} ${mark(request)} ${request.method()} ${url.pathname}`);
  };
  page.on("request", note(() => "start"));
  page.on("requestfinished", note(() => "done "));
  page.on("requestfailed", note((request) => request.failure()?.errorText ?? "failed"));
  page.on("pageerror", (error) => faults.push(`page error: ${error}`));
  page.on("dialog", (dialog) => {
    // The prompt before closing or reloading a tab can only be native; any other native dialog is a fault.
    if (dialog.type() !== "beforeunload") faults.push(`a native dialog: ${dialog.message()}`);
    void dialog.accept();
  });
  // Error responses that the test expects; the browser logs a console error for each. The page of an absent client
  // asks where it has gone.
  const expected = [{ path: "/api/v5/clients/", status: "404" }];
  page.expectRefusal = (path, status) => expected.push({ path, status: String(status) });
  page.on("console", (message) => {
    if (message.type() !== "error") return;
    const [text, { url }] = [message.text(), message.location()];
    const known = expected.some(({ path, status }) => text.includes(status) && url.includes(path));
    if (!known) faults.push(`console: ${text} (${url})`);
  });
  page.on("request", (request) => {
    const url = new URL(request.url());
    if (!/^(data|blob):$/.test(url.protocol) && ![own, provider].includes(url.origin)) faults.push(`request to another origin: ${url}`);
    // An edit must name the revision that its author has seen (ui/editing.tsx).
    if (request.method() === "PUT" && !request.headers()["if-match"] && !url.pathname.endsWith("/reset")) faults.push(`an edit without If-Match: ${url}`);
  });
  return page;
}

export async function checkAxe(page, where) {
  await page.evaluate(axe);
  const { violations } = await page.evaluate(() => window.axe.run(document, { resultTypes: ["violations"] }));
  for (const violation of violations) {
    faults.push(`axe ${where}: ${violation.id} at ${violation.nodes.slice(0, 3).map((node) => node.target.join(" ")).join(", ")}`);
  }
}

export async function checkWidth(page, where) {
  const over = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  if (over > 0) faults.push(`${where}: ${over} px wider than the screen`);
  if (page.viewportSize().width < 1024) return;
  const hidden = await page.evaluate(() => {
    const controls = [...document.querySelectorAll("button, select, input, .vrow a")].filter((one) => one.checkVisibility());
    const outside = controls.filter((one) => one.getBoundingClientRect().right > innerWidth);
    const scrolling = [...document.querySelectorAll(".vtable, .scroll:has(a, button)")].filter((one) => one.scrollWidth > one.clientWidth);
    const bursting = [...document.querySelectorAll(".vrow > *")].filter((one) => one.offsetHeight > one.parentElement.offsetHeight);
    return [...outside, ...scrolling, ...bursting].map((one) => one.ariaLabel ?? one.textContent);
  });
  if (hidden.length > 0) faults.push(`${where}: off screen or overflowing its row: ${hidden.slice(0, 3).join(", ")}`);
}

export async function shot(page, folder, name, fullPage = true) {
  if (!folder) return;
  mkdirSync(folder, { recursive: true });
  await page.locator(".toast button").evaluateAll((all) => all.forEach((one) => one.click()));
  // Enlarge the viewport, or sticky bars would cover the middle of a full-page screenshot.
  const size = page.viewportSize();
  const height = fullPage ? await page.evaluate(() => document.documentElement.scrollHeight) : size.height;
  if (height > size.height) await page.setViewportSize({ ...size, height });
  await page.screenshot({ path: `${folder}/${name}.png`, fullPage, animations: "disabled" });
  if (height > size.height) await page.setViewportSize(size);
}

/** Clicks the button that downloads a file, and returns the file's name and content. */
export async function download(page) {
  const [file] = await Promise.all([page.waitForEvent("download"), page.getByRole("button", { name: "Download", exact: true }).click()]);
  return { name: file.suggestedFilename(), content: readFileSync(await file.path()) };
}

export async function logIn(page, base, username, password, path = "/") {
  await page.goto(base + path);
  await page.locator("input[autocomplete=username]").fill(username);
  await page.locator("input[autocomplete=current-password]").fill(password);
  await page.keyboard.press("Enter");
  await page.locator(".frame h1").waitFor();
}
