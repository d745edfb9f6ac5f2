/** Form fields that several dialogs for invitations share. */
import type { Site } from "../../api/sites";
import { t } from "../../i18n";
import { parseDuration, splitDuration, joinQuantity } from "../../model/units";
import { optionsOf, type Spec } from "../../ui/form";

export const lines = (text: string): string[] => text.split("\n").map((line) => line.trim()).filter(Boolean);

export const flag = (value: boolean | undefined) => ({ initial: String(value ?? false), options: optionsOf("choice", ["false", "true"]) });

type Changeable = "from_site" | "to_site" | "max_age" | "allow_trace";

/** The settings of a site that can change without a new token. */
export function changeableFields(site: Site | undefined): Spec<Changeable>[] {
  const age = site?.max_age_s ? splitDuration(site.max_age_s * 1000) : undefined;
  return [
    { name: "from_site", label: "sites.from", kind: "lines", initial: site?.from_site.join("\n"), check: (text, all) => ((text + all["to_site"]).trim() ? undefined : "sites.topics.none") },
    { name: "to_site", label: "sites.to", kind: "lines", initial: site?.to_site.join("\n") },
    { name: "max_age", label: "sites.max_age", hint: "sites.max_age.hint", initial: age && joinQuantity(age), check: (text) => (!text.trim() || secondsOf(text) >= 1 ? undefined : "sites.max_age.bad") },
    { name: "allow_trace", label: "form.allow_trace", hint: "sites.allow_trace.hint", ...flag(site?.allow_trace) },
  ];
}

const secondsOf = (text: string) => Math.floor((parseDuration(text.trim()) ?? 0) / 1000);

export function changeableOf({ from_site, to_site, max_age, allow_trace }: Record<Changeable, string>) {
  return { from_site: lines(from_site), to_site: lines(to_site), max_age_s: secondsOf(max_age), allow_trace: allow_trace === "true" };
}

/** How the invited side verifies this cluster's certificate. `first` has further choices. */
export const trustFields = (first: string[] = []): Spec<"trust" | "cacert">[] => [
  { name: "trust", label: "sites.trust", options: optionsOf("choice.trust", [...first, "listener", "system", "file", "plaintext"]) },
  { name: "cacert", label: "form.cacertfile", kind: "area", required: true, when: (all) => all["trust"] === "file" },
];

export const trustOf = ({ trust, cacert }: Record<"trust" | "cacert", string>) => (trust === "file" ? { cacert } : trust === "same" ? {} : { trust });

export const daysField = (): Spec<"days"> => ({ name: "days", label: "sites.valid", options: [1, 7, 30, 365].map((days) => ({ value: String(days), text: t("sites.days", { days }) })) });
