import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { en } from "../i18n/en";
import { fill, lang, type Lang } from "../i18n";
import { ALARMS, sayAlarm } from "../i18n/alarms";
import { BECAUSE, REASONS, describeIn } from "../i18n/reasons";
import { RULE_WARNINGS, sayRuleWarning } from "../i18n/rule-warnings";
import { zh } from "../i18n/zh";
import { causes } from "../model/alarms";

const names = (text: string) => [...new Set([...text.matchAll(/\{(\w+)\}/g)].map((match) => match[1] ?? ""))];

test("both languages have the same keys, none empty", () => {
  expect(Object.keys(zh).sort()).toEqual(Object.keys(en).sort());
  for (const text of [...Object.values(en), ...Object.values(zh)]) expect(text.trim()).not.toBe("");
});

test("both languages use the same parameters", () => {
  for (const [key, text] of Object.entries(en)) {
    const chinese = zh[key as keyof typeof zh];
    // English may use a parameter to choose between singular and plural (`{name:…}`) instead of showing it.
    for (const name of names(chinese)) expect(text, key).toMatch(new RegExp(`\\{${name}[:}]`));
    for (const name of names(text)) expect(chinese, key).toContain(`{${name}}`);
  }
});

test("English texts contain no Chinese characters", () => {
  for (const [key, text] of Object.entries(en)) expect(/[\u4e00-\u9fff]/.test(text), key).toBe(false);
});

test("every translation key is used in the source", () => {
  const files = (folder: string): string[] =>
    readdirSync(folder, { withFileTypes: true }).flatMap((entry) => {
      if (entry.isDirectory()) return entry.name === "tests" ? [] : files(join(folder, entry.name));
      return /^(en|zh)(-[a-z]+)?\.ts$/.test(entry.name) ? [] : [readFileSync(join(folder, entry.name), "utf8")];
    });
  const source = files("src").join("\n");
  // Keys that are built at run time, mostly from the server's codes, and so never appear literally in the source.
  const made = /^(create\.title|state|role|part|stage|stage\.state|theme|unit|dispatch|buffer|overflow|choice|tab|range|sort|usage|home|congestion|action|cause|verdict|bind|yes|ban|top|measure|resources\.kind|topics\.way)\.|^budget\.(latest|live_first|exempt)$/;
  const unused = Object.keys(en).filter((key) => !made.test(key) && ![`"${key}"`, `"@${key}"`].some((text) => source.includes(text)));
  expect(unused).toEqual([]);
});

test("fill chooses singular or plural and substitutes parameters", () => {
  expect(fill("{n} {n:link/links}", { n: 1 })).toBe("1 link");
  expect(fill("{n} {n:link/links}", { n: 12_000 })).toBe("12,000 links");
  expect(fill("{n:The node is/All {n} nodes are} up", { n: 3 })).toBe("All 3 nodes are up");
  expect(fill("{missing} stays", {})).toBe("{missing} stays");
});

test("every reason has both languages, with advice in both or neither", () => {
  for (const [code, entry] of Object.entries(REASONS)) {
    expect(entry.en[0], code).toBeTruthy();
    expect(entry.zh[0], code).toMatch(/[\u4e00-\u9fff]/);
    expect(Boolean(entry.en[1]), code).toBe(Boolean(entry.zh[1]));
  }
});

test("every reason of the server is in the catalogue with the same message", () => {
  const rust = readFileSync("../linking/protocol/src/reason/catalogue.rs", "utf8");
  const words = [...rust.matchAll(/^\s+\w+ = "(\w+)", "(.+)";$/gm)];
  expect(words.length).toBeGreaterThan(40);
  for (const [, code = "", message] of words) expect(REASONS[code]?.en[0], code).toBe(message);
});

test("advice follows the detail of a reason, as the server's does", () => {
  const rust = readFileSync("../linking/protocol/src/reason.rs", "utf8");
  const constant = (name: string) => new RegExp(`const ${name}: &str = "(.+)";`).exec(rust)?.[1];
  const advice = (code: string, detail: string | undefined, language: Lang = "zh") =>
    describeIn(language, { code, message: `${REASONS[code]?.en[0]} (${detail})` }, { name: "eu", server: "h:1" }, "us").advice;
  const [silent, owner] = [`h:1 ${constant("NO_CONNACK")}`, `tried from n2, ${constant("OWNS_LINK")}`];
  expect(advice("connect_timeout", "h:1")).toMatch(/本节点.*防火墙/);
  expect(advice("connect_timeout", `${silent}; ${owner}`)).toContain("h:1 是 MQTT 监听器");
  expect(advice("connect_timeout", silent, "en")).toContain("h:1 is an MQTT listener");
  expect(advice("unreachable", owner)).toContain("详情中的节点");
  expect(advice("connection_lost", constant("CLOSED_EARLY"))).toContain("TLS");
  expect(advice("connection_lost", `${constant("CLOSED_EARLY")}; the remote may be starting`)).toBe("");
  expect(advice("resp_subscription_denied", "reason code 0x8F")).toContain("$LINK/cluster/resp/us/NODE");
  expect(advice("subscription_denied", "a/#: 0x8f")).toContain("过滤器无效");
  expect(advice("subscription_denied", "a/#: 0x87")).toContain("放行");
});

test("every kind of link alarm names its link", () => {
  const rust = readFileSync("../raft/state/src/alarms/kind.rs", "utf8");
  const kinds = [...rust.matchAll(/ = "(\w+)" per "LINK"/g)].map((match) => match[1]);
  expect(kinds.length).toBeGreaterThan(5);
  for (const kind of kinds) expect(causes([{ name: `${kind}:eu` }])[0]?.links, kind).toEqual(["eu"]);
});

test("a reason in Chinese keeps its detail and the JSON to paste", () => {
  const reason = {
    code: "unknown_cluster",
    message: "The remote has no link for the name of this cluster. (seen twice)",
    advice: 'Create a link named "us" at eu; for example with this body: {"name":"us"}',
  };
  const translated = describeIn("zh", reason, { name: "eu", server: "h:1883" }, "us");
  expect(translated.sentence).toMatch(/远程集群.*\(seen twice\)$/);
  expect(translated.advice).toContain("us");
  expect(translated.paste).toBe('{"name":"us"}');
  expect(describeIn("en", reason).sentence).toBe("The remote has no link for the name of this cluster (seen twice).");
  expect(describeIn("zh", { code: "brand_new", message: "Something new." }).sentence).toBe("Something new.");
});

test("every explanation of the topic tester is translated", () => {
  const rust = readFileSync("../api/src/handlers/links/explain.rs", "utf8");
  const said = [...rust.matchAll(/^ +\(\)(?: if [^=]+)? => \{?\s*"([^"]+)"/gm)].map((match) => match[1] ?? "");
  expect(said.length).toBeGreaterThan(5);
  expect(Object.keys(BECAUSE).sort()).toEqual([...new Set(said)].sort());
});

test("every node alarm is translated, and link alarms show their reason", () => {
  const rust = readFileSync("../raft/state/src/alarms/kind.rs", "utf8");
  const names = [...rust.matchAll(/^ +\w+ = "(\w+)" \{$/gm)].map((match) => match[1] ?? "");
  expect(names.length).toBeGreaterThan(5);
  expect(Object.keys(ALARMS)).toEqual(expect.arrayContaining(names));
  const name = "cluster_link:eu";
  expect(sayAlarm({ name, message: "resource down: The link is starting." })).toBe("The link is starting.");
});

test("a backlog alarm is translated and keeps its figures", () => {
  lang.value = "zh";
  const said = sayAlarm({ name: "cluster_link_backlog:eu", message: "The backlog of the link does not shrink. (the line carries 2.5 kB/s)" });
  lang.value = "en";
  expect(said).toMatch(/^该连接积压.*2\.5 kB\/s/);
});

test("an alarm about stale logins is translated and names its link", () => {
  const alarm = { name: "cluster_link_logins_stale:eu", message: `${REASONS["logins_stale"]?.en[0]} (no comparison has been completed)` };
  lang.value = "zh";
  const said = sayAlarm(alarm);
  lang.value = "en";
  expect(said).toMatch(/^复制的登录信息/);
  expect(causes([alarm])[0]?.links).toEqual(["eu"]);
});

test("a full-queue alarm lists the affected sessions in Chinese", () => {
  const queues = [{ node: "n1@h", sessions: ["a", "b"], count: 5 }];
  const alarm = { name: "session_queue_full", message: "queues are full", details: { queues } };
  lang.value = "zh";
  expect(sayAlarm(alarm)).toContain("（n1@h：a、b等 5 个会话）");
  lang.value = "en";
  expect(sayAlarm(alarm)).toBe("queues are full");
});

test("warnings about rules are translated, and keep their place and topic", () => {
  const rust = readFileSync("../mqtt/access/src/acl/lint.rs", "utf8").replace(/\\\n +/g, "");
  for (const english of Object.keys(RULE_WARNINGS)) expect(rust).toContain(`"${english}"`);
  lang.value = "zh";
  const said = [`cluster:2: "$share/g/a" ${Object.keys(RULE_WARNINGS)[0]}`, "something new"].map(sayRuleWarning);
  lang.value = "en";
  expect(said).toEqual([expect.stringMatching(/^cluster:2: "\$share\/g\/a" 既不允许.*\$share\/GROUP/), "something new"]);
});
