/** The folded sections of the link form: which kinds of link have them, and which fields they hold. */
import type { Key } from "../i18n";
import { emptyForm, type LinkForm } from "./link-form";
import { isSink, sinkFields } from "./link-sink";

export type SectionName = "crossing" | "mqtt" | "sink" | "budget" | "inbound" | "region" | "advanced";

export interface Section {
  name: SectionName;
  title: Key;
  /** Matches the paths of its fields. */
  fields: RegExp;
  /** The values that open the section at first, unless they are the defaults. */
  values: (form: LinkForm) => unknown;
}

const CROSSING: Section = {
  name: "crossing",
  title: "form.crossing",
  fields: /^(local_prefix|remote_prefix|retained|transit|allow_trace|compression)$/,
  values: (form) => [form.localPrefix, form.remotePrefix, form.retained, form.transit, form.allowTrace, form.compression],
};
const MQTT: Section = { name: "mqtt", title: "form.mqtt", fields: /^mqtt\./, values: () => null };
const INBOUND: Section = { name: "inbound", title: "form.inbound", fields: /^inbound\./, values: (form) => form.inbound };
const REGION: Section = { name: "region", title: "region.title", fields: /^region(\.(clients|logins_from))?$/, values: (form) => form.region };
const BUDGET: Section = { name: "budget", title: "budget.title", fields: /^(cap\.|classes\.\d+\.\w+$)/, values: (form) => [form.cap, form.classes] };
const ADVANCED: Section = {
  name: "advanced",
  title: "form.advanced",
  fields: /^(pool_size|retry_interval|max_inflight|resource_opts|buffer|tcp_opts)(\.|$)/,
  values: () => null,
};

function sinkSection(protocol: string): Section {
  const paths = sinkFields(protocol).flatMap((field) => (field.required ? [] : [field.path.replace(".", "\\.")]));
  return { name: "sink", title: protocol === "http" ? "form.requests" : "form.records", fields: new RegExp(`^(${paths.join("|")})$`), values: () => null };
}

export function sectionsOf(protocol: string): Section[] {
  const own = isSink(protocol) ? [sinkSection(protocol)] : protocol === "mqtt" ? [CROSSING, MQTT] : [CROSSING, INBOUND, REGION];
  return [...own, BUDGET, ADVANCED];
}

export const isCustomised = (section: Section, form: LinkForm): boolean => JSON.stringify(section.values(form)) !== JSON.stringify(section.values(emptyForm()));
