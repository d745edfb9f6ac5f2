import { expect, test } from "vitest";
import { eventsOf } from "../state/live";

test("a server-sent event split across chunks is parsed once complete", () => {
  const first = eventsOf("event: links\ndata: [1]\n\n:\n\nevent: al");
  expect(first).toEqual({ events: [{ name: "links", data: "[1]" }], rest: "event: al" });
  expect(eventsOf(`${first.rest}arms\ndata: []\n\n`)).toEqual({ events: [{ name: "alarms", data: "[]" }], rest: "" });
});
