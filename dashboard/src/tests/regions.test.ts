import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { departureIn } from "../api/regions";

test("a departure is read from the server's message, and never from the client ID", () => {
  const rust = readFileSync("../api/src/handlers/owner.rs", "utf8");
  expect(rust).toContain('"Client not found: {client_id}; it has left for region {region} at {at}"');
  const left = "; it has left for region eu at 2026-01-02T03:04:05Z";
  expect(departureIn(`Client not found: a${left}`, "a")).toEqual({ region: "eu", at: "2026-01-02T03:04:05Z" });
  expect(departureIn(`Client not found: a${left}`, `a${left}`)).toBeUndefined();
  expect(departureIn("Client not found: a", "a")).toBeUndefined();
});
