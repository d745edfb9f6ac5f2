import { expect, test } from "vitest";
import type { Link } from "../api/types";
import { emptyForm, hasSameSettings, toForm, toJson, validate } from "../model/link-form";
import { differences, merged } from "../model/merge";

test("a merge takes each part from the side that has changed it", () => {
  const base = { a: 1, b: { c: 1, d: 1 }, gone: 1, list: [1], ttl: { number: "1", unit: "s" } };
  const mine = { a: 2, b: { c: 2, d: 1 }, list: [1, 2], ttl: { number: "2", unit: "s" } };
  const theirs = { ...base, b: { c: 1, d: 3 }, added: 3, list: [3], ttl: { number: "1", unit: "h" } };
  expect(merged<object>(base, mine, theirs)).toEqual({ ...mine, b: { c: 2, d: 3 }, added: 3 });
});

test("differences list the changed lines, and whether the edit would undo them", () => {
  const [base, theirs] = [{ rules: "a\nb", order: ["x", "y"] }, { rules: "deny\na", order: ["y", "x"] }];
  expect(differences(base, theirs, merged(base, { ...base, rules: "b\na" }, theirs))).toEqual([
    { path: "rules", lines: ["− b", "+ deny"], isUndone: true },
    { path: "order", lines: ["y", "x"], isUndone: false },
  ]);
});

const http = { method: "POST", body: "${payload}\n", batch_size: 1, headers: { Authorization: "******" }, later_setting: 1 };
const hook = { name: "hook", protocol: "http", enable: true, server: "http://h", topics: [], send: ["a "], http, ps_actor_incarnation: 3 } as unknown as Link;

test("an edit of a link sends all other settings as they are stored, and the format that is shown", () => {
  const form = toForm(hook);
  const body = toJson({ ...form, sink: { ...form.sink, "http.batch_size": "5" } }, hook);
  expect([body["send"], body["http"]]).toEqual([["a "], { ...http, batch_size: "5", batch_format: "array" }]);
  expect(toJson({ ...emptyForm(), protocol: "http" })["http"]).toMatchObject({ batch_format: "array" });
});

test("two headers of one name are refused", () => {
  expect(validate({ ...toForm(hook), sink: { "http.headers": "A: 1\nB: 2\nA: 3" } })).toEqual([{ field: "http.headers", key: "sink.headers.repeated", params: { name: "A" } }]);
});

test("pausing and disabling a link are no conflict, but a hidden change is", () => {
  const later = [{ paused: true }, { enable: false, ps_actor_incarnation: 4 }, { ps_actor_incarnation: 4 }, { enable: false, ps_actor_incarnation: 5 }];
  expect(later.map((change) => hasSameSettings(hook, { ...hook, ...change }))).toEqual([true, true, false, false]);
});

test("an added empty item is shown, and counts as kept beside an edit of the other items", () => {
  expect(differences(["a"], ["", "a"], ["", "b"])).toEqual([{ path: "", lines: ['+ ""'], isUndone: false }]);
  expect(differences(["a"], ["", "a"], ["b"])[0]?.isUndone).toBe(true);
});
