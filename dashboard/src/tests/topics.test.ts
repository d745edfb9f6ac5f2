import { expect, test } from "vitest";
import { perSecond, showBetween, showShare } from "../model/topics";
import { showBytes, showCount } from "../model/units";
import { parse } from "../router";

test("an estimate is a range, unless both bounds read the same", () => {
  expect(showBetween(800, 831, showCount)).toBe("800 – 831");
  expect(showBetween(800, 800, showCount)).toBe("800");
  expect(showBetween(400_000, 400_010, showBytes)).toBe("391 KB");
});

test("a share is never rounded to nothing or to everything", () => {
  expect([0, 1, 500, 999, 1000].map((part) => showShare(part, 1000))).toEqual(["0%", "<1%", "50%", ">99%", "100%"]);
  expect(showShare(0, 0)).toBe("0%");
});

test("a sample that has just begun has a rate of zero", () => {
  expect([perSecond(5, 0), perSecond(5, 500)]).toEqual([0, 10]);
});

test("a queue and a buffer have addresses of their own", () => {
  expect(parse("/client", "?id=a%26tab%3Dqueue")).toEqual({ page: "client", id: "a&tab=queue", queue: false });
  expect(parse("/client", "?id=a&tab=queue")).toEqual({ page: "client", id: "a", queue: true });
  expect(parse("/cluster-linking/eu", "?tab=buffer")).toEqual({ page: "link", name: "eu", tab: "buffer" });
});
