/** Form fields and details for a link's type, prefixes, retained sync, transit, compression and MQTT session. */
import type { Link, LinkSession } from "../../api/types";
import { t, word, type Key } from "../../i18n";
import type { LinkForm } from "../../model/link-form";
import { isSink, sinkFields, sinkOf } from "../../model/link-sink";
import { DURATION_UNITS, showBytes, showDuration } from "../../model/units";
import { Card, Facts } from "../../ui/blocks";
import { Field, Input, QuantityInput, Select } from "../../ui/fields";
import { optionsOf } from "../../ui/form";
import type { PartProps } from "./part";

function controls({ complaints, locked }: PartProps) {
  const text = (field: string, label: Key, hint: Key, value: string, write: (value: string) => void) => (
    <Field {...{ field, label, hint, complaints, locked }}>{(wiring) => <Input wiring={wiring} value={value} onInput={write} />}</Field>
  );
  const choose = (field: string, label: Key, hint: Key, value: string, options: ReturnType<typeof optionsOf>, write: (value: string) => void) => (
    <Field {...{ field, label, hint, complaints, locked }}>{(wiring) => <Select wiring={wiring} value={value} options={options} onChange={write} />}</Field>
  );
  const flag = (field: string, label: Key, hint: Key, value: boolean, write: (value: boolean) => void) =>
    choose(field, label, hint, String(value), optionsOf("choice", ["false", "true"]), (chosen) => write(chosen === "true"));
  return { text, choose, flag };
}

export function Protocol(props: PartProps) {
  const { protocol } = props.form;
  const hint = isSink(protocol) ? "form.protocol.sink" : protocol === "mqtt" ? "form.protocol.mqtt" : "form.protocol.link";
  return controls(props).choose("protocol", "form.protocol", hint, protocol, optionsOf("choice.protocol", ["link", "mqtt", "http", "kafka"]), (chosen) => props.set({ protocol: chosen }));
}

export function CrossingFields(props: PartProps) {
  const [{ form, set }, { text, choose, flag }] = [props, controls(props)];
  return (
    <>
      {text("local_prefix", "form.local_prefix", "form.local_prefix.hint", form.localPrefix, (localPrefix) => set({ localPrefix }))}
      {text("remote_prefix", "form.remote_prefix", "form.remote_prefix.hint", form.remotePrefix, (remotePrefix) => set({ remotePrefix }))}
      {choose("retained", "form.retained_mode", "form.retained.hint", form.retained, optionsOf("choice.retained", ["follow", "sync", "off"]), (retained) => set({ retained }))}
      {flag("transit", "form.transit", "form.transit.hint", form.transit, (transit) => set({ transit }))}
      {flag("allow_trace", "form.allow_trace", "form.allow_trace.hint", form.allowTrace, (allowTrace) => set({ allowTrace }))}
      {choose("compression", "form.compression", "form.compression.hint", form.compression, optionsOf("choice.compression", ["auto", "always", "off"]), (compression) => set({ compression }))}
    </>
  );
}

export function MqttFields(props: PartProps) {
  const [{ form, complaints, locked }, { text, choose, flag }] = [props, controls(props)];
  const set = (part: Partial<LinkForm["mqtt"]>) => props.set((now) => ({ mqtt: { ...now.mqtt, ...part } }));
  const duration = (field: string, label: Key, hint: Key, name: "keepalive" | "sessionExpiry") => (
    <Field {...{ field, label, hint, complaints, locked }}>
      {(wiring) => <QuantityInput wiring={wiring} value={form.mqtt[name]} units={DURATION_UNITS} unitText={(unit) => t(`unit.${unit}`)} onInput={(value) => set({ [name]: value })} />}
    </Field>
  );
  return (
    <>
      {choose("mqtt.version", "form.version", "form.version.hint", form.mqtt.version, optionsOf("choice.version", ["auto", "5.0", "3.1.1"]), (version) => set({ version }))}
      {text("mqtt.websocket_path", "form.websocket", "form.websocket.hint", form.mqtt.websocketPath, (websocketPath) => set({ websocketPath }))}
      {text("mqtt.state_topic", "form.state_topic", "form.state_topic.hint", form.mqtt.stateTopic, (stateTopic) => set({ stateTopic }))}
      {duration("mqtt.keepalive", "form.keepalive", "form.keepalive.hint", "keepalive")}
      {duration("mqtt.session_expiry", "form.session_expiry", "form.session_expiry.hint", "sessionExpiry")}
      {text("mqtt.max_subscriptions", "form.max_subscriptions", "form.max_subscriptions.hint", form.mqtt.maxSubscriptions, (maxSubscriptions) => set({ maxSubscriptions }))}
      {flag("mqtt.bridge", "form.bridge", "form.bridge.hint", form.mqtt.bridge, (bridge) => set({ bridge }))}
      {flag("mqtt.retain", "form.retain", "form.retain.hint", form.mqtt.retain, (retain) => set({ retain }))}
    </>
  );
}

/** A card with the settings that differ from a plain cluster link; nothing if there are none. */
export function CrossingFacts({ link }: { link: Link }) {
  const all: [Key, string | false | undefined][] = [
    ["form.send", link.send && (link.send.join(" ") || t("form.send.nothing"))],
    ["ceiling.sends", link.mqtt?.ceiling?.from_site.join(" ")],
    ["ceiling.receives", link.mqtt?.ceiling?.to_site.join(" ")],
    ["form.local_prefix", link.local_prefix],
    ["form.remote_prefix", link.remote_prefix],
    ["form.retained_mode", link.retained && link.retained !== "follow" && word("choice.retained", link.retained)],
    ["sync.title", link.retained_sync && t("sync.progress", { ...link.retained_sync, state: word("choice.sync", link.retained_sync.state) })],
    ["form.transit", link.transit && t("choice.true")],
    ["form.allow_trace", link.allow_trace && t("choice.true")],
    ["form.compression", link.compression && word("choice.compression", link.compression)],
    ...sinkFields(link.protocol).flatMap(({ path, label, kind }): [Key, string | undefined][] => (kind ? [] : [[label, sinkOf(link)[path]]])),
    ...(link.session ? sessionFacts(link.session) : []),
  ];
  const items = all.flatMap(([key, value]) => (value ? [[t(key), value] as const] : []));
  return items.length === 0 ? null : (
    <Card title={word("choice.protocol", link.protocol ?? "link")} class="crossing">
      <Facts items={items} />
    </Card>
  );
}

const sessionFacts = (session: LinkSession): [Key, string][] => [
  ["remote.node", session.node],
  ["form.version", session.version],
  ["remote.loops", word("choice.loops", session.loop_prevention)],
  ["remote.subscriptions", String(session.subscriptions)],
  ["remote.qos", String(session.maximum_qos)],
  ["remote.packet", session.maximum_packet_size ? showBytes(session.maximum_packet_size) : t("remote.untold")],
  ["remote.retain", t(`yes.${session.retain_available}`)],
  ["form.session_expiry", typeof session.session_expiry_s === "number" ? showDuration(session.session_expiry_s * 1000) : t("remote.untold")],
];
