import { expect, test } from "vitest";
import { fill } from "../i18n";
import { visible } from "../model/visible";

test("hidden characters become code points, and ordinary text is unchanged", () => {
  expect(visible("a\u202eb\u0000\u2068c\u2069")).toBe("a<U+202E>b<U+0000><U+2068>c<U+2069>");
  expect(visible("温度 é\n\tשלום 👩\u200d🔧")).toBe("温度 é\n\tשלום 👩\u200d🔧");
});

test("a right-to-left name is isolated from the sentence around it", () => {
  expect(visible(fill("{id} 7", { id: "שלום\u202e" }))).toBe("\u2068שלום<U+202E>\u2069 7");
});
