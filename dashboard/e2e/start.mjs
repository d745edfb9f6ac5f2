// Starts two real clusters (`east` with three nodes, `west` with one) and an OpenID provider, runs the scenarios in a
// real browser, and always cleans up. Exits with 0 if all pass without console errors or axe violations.
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { access, firstLogin, viewer } from "./access.mjs";
import { faults, openBrowser, openPage, shot, trace } from "./browser.mjs";
import { clients, messages } from "./clients.mjs";
import { edits } from "./edits.mjs";
import { busiest, waiting } from "./inside.mjs";
import { limits } from "./limits.mjs";
import { linkPages, nodeDown, setUpLink } from "./links.mjs";
import { configure, folder, node, password, run, printLogs } from "./nodes.mjs";
import { people } from "./people.mjs";
import { budget } from "./budget.mjs";
import { regions } from "./regions.mjs";
import { sinks } from "./sinks.mjs";
import { sites } from "./sites.mjs";
import { provider, singleSignOn } from "./sso.mjs";
import { manyLinks, numbers, refusedPassword } from "./states.mjs";
import { tasks } from "./tasks.mjs";
import { certificates, listener } from "./tls.mjs";
import { endAll, step } from "./tools.mjs";
import { tour } from "./tour.mjs";
import { traces } from "./traces.mjs";
import { unknown } from "./unknown.mjs";

const { values } = parseArgs({ options: { screenshots: { type: "string", default: "" }, only: { type: "string" } } });

/** The scenarios. Each depends only on `firstLogin` and `setUpLink`, so `--only` can select any of them. */
const SCENARIOS = { numbers, refusedPassword, linkPages, clients, limits, messages, access, edits, singleSignOn, viewer, people, manyLinks, budget, sinks, sites, regions, traces, busiest, waiting, tasks, tour, nodeDown, unknown };
const RULES = `{allow, {clientid, {re, "^(clink-|west:)"}}, all, ["$LINK/#"]}.
{deny, all, all, ["secret/#"]}.
{allow, all, all, ["#"]}.
`;

async function startClusters() {
  certificates(folder);
  const sso = await provider(folder);
  // Without a limit, no queue would be full.
  const configureEast = () => configure(RULES, `mqtt.max_mqueue_len = 1000\n${listener(folder)}\n${sso.settings}`);
  configureEast();
  const east = [await node("east", 1, ["--init"])];
  for (const number of [2, 3]) east.push(await node("east", number, ["--join", east[0].cluster]));
  configure(RULES, listener(folder), { generatedPassword: true });
  const west = await node("west", 1, ["--init"]);
  const generated = /password (\S+);/.exec(readFileSync(join(folder, "west-n1.log"), "utf8"))?.[1];
  const [A_MQTT, A2_MQTT, B_MQTT] = [east[0], east[1], west].map((one) => one.mqtt["tcp:default"]);
  return { east, configureEast, west, sso, generated, A: `http://${east[0].api}`, B: `http://${west.api}`, A_MQTT, A2_MQTT, B_MQTT };
}

async function report(error, browser) {
  const pages = browser.contexts().flatMap((context) => context.pages());
  console.error(error, `\nthe last requests:\n${trace.slice(-20).join("\n")}`);
  for (const [index, page] of pages.entries()) {
    console.error(`${page.url()}:\n${(await page.locator("main").last().innerText().catch(() => "gone")).replace(/\s*\n\s*/g, " | ")}`);
    await shot(page, process.env.E2E_FAILURE_SHOTS, `failure-${index}`).catch(() => undefined);
  }
  printLogs();
  // Print the error again, because CI keeps only the end of a long log.
  console.error(error);
}

await run(async () => {
  const browser = await openBrowser();
  try {
    const stage = { ...(await startClusters()), browser, password, shots: values.screenshots };
    stage.page = await openPage(browser, stage.A);
    stage.westPage = await openPage(browser, stage.B);
    const scenarios = (values.only?.split(",") ?? Object.keys(SCENARIOS)).map((name) => SCENARIOS[name]);
    for (const scenario of [firstLogin, setUpLink, ...scenarios]) await scenario(stage);
    step(faults.length > 0 ? `${faults.length} faults` : "all scenarios passed");
    return faults.length > 0 ? 1 : 0;
  } catch (error) {
    await report(error, browser);
    return 1;
  } finally {
    for (const fault of new Set(faults)) console.error(fault);
    await browser.close();
    endAll();
  }
});
