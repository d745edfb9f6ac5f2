import { expect, test } from "vitest";
import { formsOf } from "../model/payload";

const forms = (payload: string | Uint8Array) => formsOf(Buffer.from(payload).toString("base64"));

test("formatted JSON keeps large numbers, repeated keys and strings as they are", () => {
  expect(forms('{"id":9007199254740993, "id":[1.0,{}],"s":" a,\\"{ "}').json).toBe('{\n  "id": 9007199254740993,\n  "id": [\n    1.0,\n    {}\n  ],\n  "s": " a,\\"{ "\n}');
});

test("a payload opens in the form that suits it", () => {
  expect(["[1]", "{broken", new Uint8Array([0, 255])].map((payload) => forms(payload).best)).toEqual(["json", "text", "hex"]);
  expect(forms(new Uint8Array([65, 255])).hex).toBe(`0000  ${"41 ff".padEnd(47)}  A.`);
});

test("large and deeply nested JSON gives a result of limited size", () => {
  const { best, shown, json = "" } = forms("[".repeat(50_000) + "]".repeat(50_000));
  expect([best, shown]).toEqual(["json", 65_536]);
  expect(json.length).toBeLessThan(3_000_000);
});
