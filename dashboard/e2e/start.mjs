// Starts two real clusters (`east` of three nodes, `west` of one) and an OpenID provider, plays the
// scenes in a real browser, and ends everything, whatever happened. Exit code 0: all was seen, with no
// console error and no axe finding.
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { access, firstLogin, viewer } from "./access.mjs";
import { faults, openBrowser, openPage, shot, trace } from "./browser.mjs";
import { clients, messages } from "./clients.mjs";
import { limits } from "./limits.mjs";
import { linkPages, nodeDown, setUpLink } from "./links.mjs";
import { configure, folder, node, password, run, tellLogs } from "./nodes.mjs";
import { budget } from "./budget.mjs";
import { sinks } from "./sinks.mjs";
import { sites } from "./sites.mjs";
import { provider, singleSignOn } from "./sso.mjs";
import { manyLinks, numbers, refusedPassword } from "./states.mjs";
import { certificates, listener } from "./tls.mjs";
import { endAll, step } from "./tools.mjs";
import { tour } from "./tour.mjs";

const { values } = parseArgs({ options: { screenshots: { type: "string", default: "" }, only: { type: "string" } } });

/** Each of these needs only the first login and the link. */
const SCENES = { numbers, refusedPassword, linkPages, clients, limits, messages, access, singleSignOn, viewer, manyLinks, budget, sinks, sites, tour, nodeDown };
const RULES = `{allow, {clientid, {re, "^(clink-|west:)"}}, all, ["$LINK/#"]}.
{deny, all, all, ["secret/#"]}.
{allow, all, all, ["#"]}.
`;

async function startClusters() {
  certificates(folder);
  const sso = await provider(folder);
  configure(RULES, `${listener(folder)}\n${sso.settings}`);
  const east = [await node("east", 1, ["--init"])];
  for (const number of [2, 3]) east.push(await node("east", number, ["--join", east[0].cluster]));
  configure(RULES, listener(folder), { generatedPassword: true });
  const west = await node("west", 1, ["--init"]);
  const generated = /password (\S+);/.exec(readFileSync(join(folder, "west-n1.log"), "utf8"))?.[1];
  const [A_MQTT, A2_MQTT, B_MQTT] = [east[0], east[1], west].map((one) => one.mqtt["tcp:default"]);
  return { east, west, sso, generated, A: `http://${east[0].api}`, B: `http://${west.api}`, A_MQTT, A2_MQTT, B_MQTT };
}

async function report(error, browser) {
  const pages = browser.contexts().flatMap((context) => context.pages());
  console.error(error, `\nthe last requests:\n${trace.slice(-20).join("\n")}`);
  for (const [index, page] of pages.entries()) {
    console.error(`${page.url()}:\n${(await page.locator("main").last().innerText().catch(() => "gone")).replace(/\s*\n\s*/g, " | ")}`);
    await shot(page, process.env.E2E_FAILURE_SHOTS, `failure-${index}`).catch(() => undefined);
  }
  tellLogs();
  // Repeated at the end, which is the part of a long log that CI keeps.
  console.error(error);
}

await run(async () => {
  const browser = await openBrowser();
  try {
    const stage = { ...(await startClusters()), browser, password, shots: values.screenshots };
    stage.page = await openPage(browser, stage.A);
    stage.westPage = await openPage(browser, stage.B);
    const scenes = (values.only?.split(",") ?? Object.keys(SCENES)).map((name) => SCENES[name]);
    for (const scene of [firstLogin, setUpLink, ...scenes]) await scene(stage);
    step(faults.length > 0 ? `${faults.length} faults` : "all was seen");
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
