import { expect, test } from "vitest";
import { ADDRESS_PLACEHOLDER, advisedRule, counterpart, ownAddress, pasted } from "../model/counterpart";
import { evenPage } from "../model/even-pages";
import { toForm } from "../model/link-form";
import { arrange } from "../model/link-list";
import { readable, topicProblem } from "../model/messages";

const link = { name: "eu", enable: true, server: "h:1", clientid: "us-", topics: [] };

test("pasted settings tolerate chat formatting and drop the password", () => {
  const json = JSON.stringify({ ...counterpart(link, "us", "us.example:1883"), password: "file://key" }, null, 2);
  for (const text of [json, `Here you go:\r\n\`\`\`\n${json}\n\`\`\``, json.replace(/"([^"]*)"/g, "“$1”").replaceAll(" ", "\u00a0")]) {
    expect(toForm(pasted(text) ?? link)).toMatchObject({ name: "us", server: "us.example:1883", password: "", inbound: { clientidPrefix: "us-" } });
  }
  for (const text of ["", "null", "{", '{"name":1}', '{"name":"a","server":"b","topics":"c"}']) expect(pasted(text), text).toBeUndefined();
});

test("the suggested address of this cluster is never a wildcard", () => {
  expect(ownAddress({ "ssl:a": "[::]:8883", "tcp:a": "0.0.0.0:1883" }, true, "mq.example")).toBe("mq.example:8883");
  expect(ownAddress({ "tcp:a": "10.0.0.0:1883" }, false, "mq.example")).toBe("10.0.0.0:1883");
  expect(ownAddress({}, false, "mq.example")).toBe(ADDRESS_PLACEHOLDER);
});

test("the suggested address of this cluster lists every member", () => {
  const announced = { tcp: ["n1:1883", "n2:1883", "n3:1883"], tls: ["n1:8883", "n2:8883"] };
  const listeners = { "ssl:a": "0.0.0.0:8883", "tcp:a": "0.0.0.0:1883" };
  expect(ownAddress(listeners, false, "mq.example", announced)).toBe("n1:1883,n2:1883,n3:1883");
  expect(ownAddress(listeners, true, "mq.example", announced)).toBe("n1:8883,n2:8883");
  const oneMachine = { tcp: ["127.0.0.1:1883", "127.0.0.1:1884"], tls: ["127.0.0.1:8883"] };
  expect(ownAddress(listeners, false, "mq.example", oneMachine)).toBe("mq.example:1883,mq.example:1884");
  expect(ownAddress({ "tcp:a": "127.0.0.1:1883" }, false, "mq.example", oneMachine)).toBe("127.0.0.1:1883,127.0.0.1:1884");
  expect(ownAddress(listeners, true, "mq.example", oneMachine)).toBe("mq.example:8883");
});

test("the suggested inbound rule is parsed from the server's advice", () => {
  expect(advisedRule('Add: {"inbound":{"username":"eu"}}')).toEqual({ field: "username", value: "eu" });
  expect(advisedRule("Nothing to paste.")).toBeUndefined();
});

test("link names sort numerically, site-2 before site-10", () => {
  const links = ["site-10", "site-2"].map((name) => ({ ...link, name }));
  expect(arrange(links, { sort: "unheard of" }).map((one) => one.name)).toEqual(["site-2", "site-10"]);
});

test("truncated UTF-8 is shown as text, and binary payloads as hex", () => {
  expect(readable(Buffer.from("温度").subarray(0, 4).toString("base64"), 6)).toEqual({ text: "温", hex: false, shown: 4 });
  expect([readable("AAE=", 2).text, readable("/w==", 1).text]).toEqual(["00 01", "ff"]);
});

test("wildcards are valid only as whole levels of a filter", () => {
  expect(["a/+/#", "/", "a/#/b", "a+"].map((text) => topicProblem(text, "filter") === undefined)).toEqual([true, true, false, false]);
  expect(topicProblem("a/+", "name")).toBe("topic.wildcard");
});

test("repaging uneven and empty pages neither loses nor repeats rows", async () => {
  const pages = [[1], [], [2, 3, 4, 5, 6], [7]];
  const read = async (at: string) => ({ data: pages[+at] ?? [], meta: { limit: 2, hasnext: +at < 3, ...(+at < 3 ? { cursor: String(+at + 1) } : {}) } });
  const seen = [];
  let cursor: string | undefined;
  do {
    const page = await evenPage(read, cursor, 2);
    seen.push(page.data);
    cursor = page.meta.cursor;
  } while (cursor);
  expect(seen).toEqual([[1, 2], [3, 4], [5, 6], [7]]);
});
