import { readdirSync, readFileSync } from "node:fs";
import { expect, test } from "vitest";

// A URL that starts with a literal "/" breaks when a proxy serves the dashboard under a path prefix.
test("no page URL bypasses the dashboard's base path", () => {
  const all = readdirSync("src", { recursive: true, encoding: "utf8" });
  const files = all.filter((file) => /\.tsx?$/.test(file) && !file.startsWith("tests"));
  expect(files.length).toBeGreaterThan(40);
  for (const file of files) {
    const named = /(href(=|: |=\{)|\bgo\()["'`]\/.*/.exec(readFileSync(`src/${file}`, "utf8"));
    expect(named?.[0], file).toBeUndefined();
  }
});
