import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import type { Link } from "../api/types";
import { lang } from "../i18n";
import { sayRefusal, withLabels } from "../i18n/controls";
import { describeIn, REASONS } from "../i18n/reasons";
import { addressIn, overlap, withoutFragileName } from "../model/finding";
import { arrange } from "../model/link-list";

test("an address is found with or without its port, but not while it is incomplete", () => {
  expect(["10.0.0.7", "10.0.0.7:5012", "[::1]:5012", "fe80::1"].map(addressIn)).toEqual(["10.0.0.7", "10.0.0.7", "::1", "fe80::1"]);
  for (const text of ["10.0", "10.0.0.", "10.0.0.256", "10.0.0.07", "host", "fe80:", "::1]/"]) expect(addressIn(text), text).toBeUndefined();
});

test("filters overlap if a topic matches both", () => {
  for (const [a, b, expected] of [["a/#", "a", true], ["a/+", "+/b", true], ["a/+", "a", false], ["a/b", "a/c", false], ["#", "$SYS/x", false], ["$SYS/#", "$SYS/x", true]] as const) {
    expect([overlap(a, b), overlap(b, a)], `${a} ${b}`).toEqual([expected, expected]);
  }
});

test("links are found by the topics that they send or receive", () => {
  const links: Link[] = [
    { name: "all", enable: true, server: "h:1", topics: ["#"] },
    { name: "sink", enable: true, server: "http://h/in", topics: [], send: ["Meters/+/power"] },
  ];
  const found = (search: string) => arrange(links, { search }).map((link) => link.name);
  expect(["meters", "Meters/7/power", "orders/1", "http://h/"].map(found)).toEqual([["sink"], ["all", "sink"], ["all"], ["sink"]]);
});

test("a name that a browser or proxy would change leaves the path", () => {
  expect(withoutFragileName("/clients/../queue")).toEqual({ path: "/clients/-/queue", name: ".." });
  expect(withoutFragileName("/retainer/message/a%2F..%2Fb")).toEqual({ path: "/retainer/message/-", name: "a/../b" });
  for (const path of ["/clients/...", "/clients/-", "/clients/%252F"]) expect(withoutFragileName(path)).toEqual({ path });
});

test("advice names controls, except for settings that have none", () => {
  const elsewhere = /^(buffer\.memory_max_bytes|acl\.conf|mqtt\.max_(topic_levels|packet_size)|mqtt\.on_demand|cluster\.name|links\.resync_interval|advertised\.listeners|max\.message|acls\.sh)$/;
  const rust = readFileSync("../linking/protocol/src/reason/advice.rs", "utf8");
  const server = [...rust.matchAll(/"([A-Z](?:[^"\\\n]|\\.)+)"/g)].map((match) => match[1] ?? "");
  expect(server.length).toBeGreaterThan(80);
  for (const [language, texts] of [["en", server], ["en", Object.values(REASONS).flatMap((it) => it.en)], ["zh", Object.values(REASONS).flatMap((it) => it.zh)]] as const) {
    lang.value = language;
    const keys = texts.flatMap((text) => withLabels(text ?? "").match(/\b[a-z]{2,}\.[a-z_]{2,}|`\w+`/g) ?? []);
    lang.value = "en";
    expect(keys.filter((key) => !elsewhere.test(key))).toEqual([]);
  }
  expect(["no filter of send matches", "the site's to_site excludes it"].map(withLabels).join()).not.toMatch(/of send|to_site/);
  expect(withLabels("Set ssl.verify = verify_peer, or retained = sync.")).toMatch(/^Set “TLS Verify” = \w+, or “Retained Messages” = \w+\.$/);
});

test("a topic or host that looks like a setting stays as it is", () => {
  const text = 'a/http.method, kafka.topic.example, mqtt.version:1883 and "cap.volume"';
  expect(withLabels(text)).toBe(text);
});

test("advice to run a command gives way to the web UI's own", () => {
  const stuck = describeIn("en", { code: "messages_stuck", message: "Stuck.", advice: "Remove the cause. `spanmq link stuck eu` shows them." });
  expect(stuck.advice).toBe(REASONS["messages_stuck"]?.en[1]);
  const former = describeIn("en", { code: "former_default", message: "mqtt.session_expiry is 1d, the default of earlier releases. Unless you chose that limit, run `spanmq link lift`." });
  expect(former.sentence).toBe("“Session Expiry” is 1d, the default of earlier releases.");
  expect(former.advice).toContain("Settings");
});

test("every refusal of an invitation that names a flag is replaced", () => {
  const files = ["api/src/handlers/sites/invite.rs", "api/src/handlers/links/invitation.rs", "linking/sites/src/accept.rs"];
  const rust = files.map((file) => readFileSync(`../${file}`, "utf8").replace(/\\\n +/g, "")).join("\n");
  const flagged = [...rust.matchAll(/"([^"\n]* \(?--[a-z][^"\n]*)"/g)].map((match) => (match[1] ?? "").replace(/^\{\}/, "Site").replace(/\{\w*\}/g, "x"));
  expect(flagged.length).toBeGreaterThan(5);
  for (const message of flagged) expect(sayRefusal(message) ?? message).not.toMatch(/--|\{/);
});
