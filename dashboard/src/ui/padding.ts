/** Lets the user decide about spaces around a name. They are removed by default, because most come from pasting. */
import { t } from "../i18n";
import { unpadded } from "../model/padding";
import type { Spec } from "./form";

const isPadded = (name = "") => unpadded(name) !== name;

/** A choice that appears while one of the names is padded. A padded name that the server supplied is `known`, and kept. */
export const spacesField = (names: (all: Record<string, string>) => (string | undefined)[], ...known: (string | undefined)[]): Spec<"spaces"> => ({
  name: "spaces",
  label: "spaces",
  initial: known.some(isPadded) ? "keep" : "remove",
  options: [
    { value: "remove", text: t("spaces.remove") },
    { value: "keep", text: t("spaces.keep") },
  ],
  when: (all) => names(all).some(isPadded),
});

/** The name as the user has chosen it in the `spacesField`. */
export const chosen = (name: string, spaces: string): string => (spaces === "keep" ? name : unpadded(name));
