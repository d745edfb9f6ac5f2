/** The `region` settings of a cluster link: their form fields, and a card with their state. */
import type { RegionStatus } from "../../api/regions";
import type { Link } from "../../api/types";
import { t, word } from "../../i18n";
import { regionOf, type RegionForm } from "../../model/link-region";
import { toneOf } from "../../model/status";
import { showCount, showDuration } from "../../model/units";
import { Card, Facts } from "../../ui/blocks";
import { Tag } from "../../ui/controls";
import { Field, Input, Select } from "../../ui/fields";
import { optionsOf } from "../../ui/form";
import type { Children } from "../../ui/icons";
import { say } from "../../ui/say";
import type { PartProps } from "./part";

export function RegionFields({ form: { region }, set, complaints, locked }: PartProps) {
  const write = (part: Partial<RegionForm>) => set((now) => ({ region: { ...now.region, ...part } }));
  const whole = complaints.filter(({ field }) => field === "region");
  return (
    <>
      <p class="hint wide">{t("region.hint")}</p>
      {whole.length > 0 ? (
        <p class="complaint wide" role="alert" tabIndex={-1} data-field="region">
          {whole.map(say).join(" ")}
        </p>
      ) : null}
      <Field field="region.clients" label="region.clients" hint="region.clients.hint" {...{ complaints, locked }}>
        {(wiring) => (
          <textarea {...wiring} class="input" rows={3} spellcheck={false} placeholder="truck-" value={region.prefixes.join("\n")} onInput={(event) => write({ prefixes: event.currentTarget.value.split("\n") })} />
        )}
      </Field>
      <Field field="region.all" label="region.all" hint="region.all.hint" {...{ complaints, locked }}>
        {(wiring) => <Select wiring={wiring} value={String(region.allClients)} options={optionsOf("choice", ["false", "true"])} onChange={(chosen) => write({ allClients: chosen === "true" })} />}
      </Field>
      <Field field="region.logins_from" label="region.logins_from" hint="region.logins_from.hint" {...{ complaints, locked }}>
        {(wiring) => <Input wiring={wiring} value={region.loginsFrom} onInput={(loginsFrom) => write({ loginsFrom })} />}
      </Field>
    </>
  );
}

type Fact = readonly [string, Children];

/** Nothing for a link without `region`. A disabled link has no state. */
export function RegionFacts({ link: { region, region_status: status } }: { link: Link }) {
  if (!region) return null;
  const { prefixes, allClients, loginsFrom } = regionOf(region);
  const clients = allClients ? t("region.all") : prefixes.length === 0 ? "–" : prefixes.map((prefix) => [" ", <code>{prefix}</code>]);
  const state = status ? <Tag tone={toneOf(status.state)}>{word("choice.region", status.state)}</Tag> : null;
  return (
    <Card title={t("region.title")} class="crossing region" actions={state}>
      <Facts items={[[t("region.clients"), clients], [t("region.logins_from"), loginsFrom || "–"], ...(status ? statusFacts(status) : [])]} />
    </Card>
  );
}

function statusFacts({ lag_ms, pending, overflows, logins }: RegionStatus): Fact[] {
  const facts: Fact[] = [
    [t("region.lag"), showDuration(lag_ms)],
    [t("region.pending"), showCount(pending)],
  ];
  if (overflows > 0) facts.push([t("region.overflows"), showCount(overflows)]);
  if (!logins) return facts;
  const { copies, compared_ago_ms: ago, conflicts, conflict_names: names } = logins;
  const lines = conflicts > names.length ? [...names, t("region.conflicts.more", { count: conflicts - names.length })] : names;
  return [
    ...facts,
    [t("region.copies"), showCount(copies)],
    [t("region.compared"), typeof ago === "number" ? t("region.compared.ago", { time: showDuration(ago) }) : t("region.compared.never")],
    [t("region.conflicts"), conflicts === 0 ? "0" : lines.map((line) => <div>{line}</div>)],
  ];
}
