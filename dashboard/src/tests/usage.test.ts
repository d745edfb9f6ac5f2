import { expect, test } from "vitest";
import { largest } from "../model/usage";

const links = (count: number) => Array.from({ length: count }, (_, index) => ({ kind: "link", link: `l${index}`, bytes: count - index }));

test("a short list of parts is shown completely", () => {
  expect(largest(links(3))).toEqual({ shown: links(3), more: 0, moreBytes: 0 });
});

test("the smallest parts of a long list are counted and summed", () => {
  expect(largest(links(13))).toEqual({ shown: links(13).slice(0, 10), more: 3, moreBytes: 6 });
});

test("empty parts are neither listed nor counted", () => {
  expect(largest([...links(10), { kind: "sockets", bytes: 0 }])).toEqual({ shown: links(10), more: 0, moreBytes: 0 });
});
