/** The link form's fields, in the order of U-3: what each kind of link needs, and then the folded sections. */
import type { FunctionComponent } from "preact";
import { useEffect, useState } from "preact/hooks";
import { t, type Key } from "../../i18n";
import { labelOf } from "../../i18n/controls";
import { hasSend, withServer, type Edit, type LinkForm } from "../../model/link-form";
import { isCustomised, sectionsOf, type Section, type SectionName } from "../../model/link-sections";
import { isSink, sinkFields } from "../../model/link-sink";
import type { Complaint } from "../../model/refusal";
import { cluster } from "../../state/cluster";
import { mayWrite } from "../../state/session";
import { Button, Switch } from "../../ui/controls";
import { Field, Input, PemInput, Secret } from "../../ui/fields";
import { useFocusOnNewRow } from "../../ui/focus";
import { Icon } from "../../ui/icons";
import { say } from "../../ui/say";
import { Advanced, InboundFields } from "./advanced";
import { BudgetFields } from "./budget";
import { CrossingFields, MqttFields, Protocol } from "./crossing";
import type { PartProps } from "./part";
import { RegionFields } from "./region";
import { SinkFields } from "./sink";

export interface FormProps {
  form: LinkForm;
  set: (edit: Edit) => void;
  complaints: Complaint[];
  editing: boolean;
  /** Locks the fields, because the page is about to be left. */
  busy?: boolean;
}

/** After the next render, focuses the first invalid field, unless the user has moved to another input by then. */
export function focusFirst(complaints: Complaint[]): void {
  const before = document.activeElement;
  requestAnimationFrame(() =>
    setTimeout(() => {
      const now = document.activeElement;
      if (now !== before && now?.matches("input, textarea, select")) return;
      const field = complaints.find((complaint) => complaint.field !== "")?.field;
      const element = field ? document.querySelector<HTMLElement>(`[data-field="${CSS.escape(field)}"]`) : null;
      (element ?? document.querySelector<HTMLElement>(".form-complaints"))?.focus();
    }, 30),
  );
}

const SHOWN = new Set([
  "name",
  "server",
  "clientid",
  "username",
  "password",
  "protocol",
  "ssl.alpn",
  "ssl.verify",
  "ssl.server_name_indication",
  "ssl.certfile",
  "ssl.keyfile",
  "ssl.cacertfile",
]);

/** The errors that have no visible field. They are shown above the form. */
function homeless(complaints: Complaint[], form: LinkForm): Complaint[] {
  return complaints.filter(({ field }) => {
    if (field.startsWith("ssl.") && !form.ssl.enable) return true;
    if (field.startsWith("send")) return !hasSend(form);
    if (sinkFields(form.protocol).some(({ path }) => path === field)) return false;
    return !(SHOWN.has(field) || field === "topics" || /^topics\.\d+$/.test(field) || sectionsOf(form.protocol).some(({ fields }) => fields.test(field)));
  });
}

export function FormFields({ form, set, complaints, editing, busy = false }: FormProps) {
  const ssl = (part: Partial<LinkForm["ssl"]>) => set((now) => ({ ssl: { ...now.ssl, ...part } }));
  const locked = busy || !mayWrite.value;
  const [isMqtt, isLink, isHttp, sends] = [form.protocol === "mqtt", form.protocol === "link", form.protocol === "http", isSink(form.protocol)];
  const part = { form, set, complaints, locked };
  const lost = homeless(complaints, form);
  const text = (field: string, label: Key, value: string, write: (value: string) => void, more: { hint?: Key; required?: boolean; locked?: boolean; placeholder?: string } = {}) => (
    <Field field={field} label={label} complaints={complaints} locked={locked || more.locked === true} {...(more.hint ? { hint: more.hint } : {})} {...(more.required ? { required: true } : {})}>
      {(wiring) => <Input wiring={wiring} value={value} onInput={write} {...(more.placeholder ? { placeholder: more.placeholder } : {})} />}
    </Field>
  );
  const pem = (field: string, label: Key, value: string, write: (value: string) => void) => (
    <Field field={field} label={label} complaints={complaints} locked={locked}>
      {(wiring) => <PemInput wiring={wiring} value={value} onInput={write} />}
    </Field>
  );
  return (
    <>
      {lost.length > 0 ? (
        <div class="notice bad form-complaints" role="alert" tabIndex={-1}>
          <Icon name="warn" />
          <div class="notice-text">
            {lost.map((complaint) => (
              <p key={complaint.field + complaint.key + JSON.stringify(complaint.params)}>
                {complaint.field ? <strong>{labelOf(complaint.field)}</strong> : null} {say(complaint)}
              </p>
            ))}
          </div>
        </div>
      ) : null}
      <section class="card fields">
        <Protocol {...part} />
        {text("name", isLink ? "form.name" : "form.name.mqtt", form.name, (name) => set({ name }), {
          hint: editing ? "form.name.locked" : isLink ? "form.name.hint" : "form.name.mqtt.hint",
          required: true,
          locked: editing,
        })}
        {text("server", isHttp ? "sink.url" : "form.server", form.server, (server) => set((now) => withServer(now, server, !editing)), {
          hint: isHttp ? "sink.url.hint" : sends ? "sink.servers.hint" : "form.server.hint",
          required: true,
          placeholder: isHttp ? "https://example.com/mqtt" : sends ? "kafka.example:9092" : "mqtt.eu.example:1883",
        })}
        {sends ? null : text("clientid", isMqtt ? "form.clientid.mqtt" : "form.clientid", form.clientid, (clientid) => set({ clientid }), {
          hint: isMqtt ? "form.clientid.mqtt.hint" : "form.clientid.hint",
          placeholder: cluster.value?.name ?? "",
        })}
        {text("username", "form.username", form.username, (username) => set({ username }))}
        <Field field="password" label="form.password" complaints={complaints} locked={locked} {...(editing ? { hint: "form.password.keep" as const } : {})}>
          {(wiring) => <Secret wiring={wiring} value={form.password} onInput={(password) => set({ password })} />}
        </Field>
        {sends ? <SinkFields {...part} required /> : <Topics {...part} list="topics" />}
        {isLink ? (
          <div class="field wide inline">
            <span class="field-name">{t("form.send.limit")}</span>
            <Switch on={form.limitsSend} label={t("form.send.limit")} writes onChange={(limitsSend) => set({ limitsSend })} />
            <p class="hint">{t("form.send.limit.hint")}</p>
          </div>
        ) : null}
        {hasSend(form) ? <Topics {...part} list="send" /> : null}
      </section>
      <section class="card fields">
        <div class="field wide inline">
          <span id="tls-label" class="field-name">
            {t("form.tls")}
          </span>
          <Switch on={form.ssl.enable} label={t("form.tls")} writes onChange={(enable) => ssl({ enable })} />
          <p class="hint">{t("form.tls.hint")}</p>
        </div>
        {form.ssl.enable ? (
          <>
            <div class="field inline">
              <span class="field-name">{t("form.tls.verify")}</span>
              <Switch on={form.ssl.verify} label={t("form.tls.verify")} writes onChange={(verify) => ssl({ verify })} />
              {form.ssl.verify ? null : <p class="hint caution">{t("form.tls.verify.none")}</p>}
            </div>
            {text("ssl.server_name_indication", "form.sni", form.ssl.sni, (sni) => ssl({ sni }), { hint: "form.sni.hint" })}
            {pem("ssl.certfile", "form.certfile", form.ssl.certfile, (certfile) => ssl({ certfile }))}
            {pem("ssl.keyfile", "form.keyfile", form.ssl.keyfile, (keyfile) => ssl({ keyfile }))}
            {pem("ssl.cacertfile", "form.cacertfile", form.ssl.cacertfile, (cacertfile) => ssl({ cacertfile }))}
            {text("ssl.alpn", "form.alpn", form.ssl.alpn, (alpn) => ssl({ alpn }), { hint: "form.alpn.hint" })}
          </>
        ) : null}
      </section>
      {sectionsOf(form.protocol).map((section) => (
        <Fold key={section.name} section={section} {...part} />
      ))}
    </>
  );
}

const CONTENTS: Record<SectionName, FunctionComponent<PartProps>> = {
  crossing: CrossingFields,
  mqtt: MqttFields,
  sink: (props) => <SinkFields {...props} required={false} />,
  budget: BudgetFields,
  inbound: InboundFields,
  region: RegionFields,
  advanced: Advanced,
};

/** A section that opens by itself when it gets an error or a value that is not the default. */
function Fold({ section, ...part }: PartProps & { section: Section }) {
  const isSet = isCustomised(section, part.form);
  const [open, setOpen] = useState(isSet);
  const isWrong = part.complaints.some(({ field }) => section.fields.test(field));
  useEffect(() => {
    if (isWrong) setOpen(true);
  }, [part.complaints, isWrong]);
  useEffect(() => {
    if (isSet) setOpen(true);
  }, [isSet]);
  const Content = CONTENTS[section.name];
  return (
    <section class="card fold">
      <button type="button" class="fold-head" aria-expanded={open} aria-controls={section.name} onClick={() => setOpen(!open)}>
        <Icon name="chevron" size={16} /> {t(section.title)}
      </button>
      {open ? (
        <div id={section.name} class="fields">
          <Content {...part} />
        </div>
      ) : null}
    </section>
  );
}

const LISTS = {
  topics: { title: "form.topics", hint: "form.topics.hint", number: "form.topic.number", remove: "form.topic.remove", add: "form.topic.add" },
  send: { title: "form.send", hint: "form.send.hint", number: "form.send.number", remove: "form.send.remove", add: "form.send.add" },
} as const;

/** An editable list of topic filters, with a remove button and an error message for each row. */
function Topics({ form, set, complaints, locked, list }: PartProps & { list: keyof typeof LISTS }) {
  const [topics, words] = [form[list], LISTS[list]];
  const focusNew = useFocusOnNewRow(topics.length);
  const add = () => {
    focusNew(`${list}.${topics.length}`);
    set((now) => ({ [list]: [...now[list], ""] }));
  };
  const whole = complaints.filter((complaint) => complaint.field === list);
  return (
    <fieldset class="field wide topics">
      <legend>{t(words.title)}</legend>
      <p class="hint">{t(isSink(form.protocol) ? "sink.send.hint" : list === "send" && form.protocol === "link" ? "form.send.hint.link" : words.hint)}</p>
      {whole.length > 0 ? (
        <p class="complaint" role="alert" tabIndex={-1} data-field={list}>
          {whole.map(say).join(" ")}
        </p>
      ) : null}
      {topics.map((topic, index) => {
        const mine = complaints.filter((complaint) => complaint.field === `${list}.${index}`);
        return (
          <div class={`topic-row${mine.length > 0 ? " wrong" : ""}`} key={index}>
            <div class="joined">
              <Input
                wiring={{
                  id: `${list}-${index}`,
                  "data-field": `${list}.${index}`,
                  ...(mine.length > 0 ? { "aria-invalid": "true" as const, "aria-describedby": `${list}-${index}-e` } : {}),
                  ...(locked ? { readOnly: true } : {}),
                }}
                label={t(words.number, { number: index + 1 })}
                value={topic}
                placeholder="global/#"
                onInput={(value) => set((now) => ({ [list]: now[list].map((old, at) => (at === index ? value : old)) }))}
              />
              <Button
                icon="trash"
                writes
                label={t(words.remove, { number: index + 1 })}
                onClick={() => set((now) => ({ [list]: now[list].filter((_, at) => at !== index) }))}
              />
            </div>
            {mine.length > 0 ? (
              <p class="complaint" id={`${list}-${index}-e`} role="alert">
                {mine.map(say).join(" ")}
              </p>
            ) : null}
          </div>
        );
      })}
      <Button icon="plus" small writes onClick={add}>
        {t(words.add)}
      </Button>
    </fieldset>
  );
}
