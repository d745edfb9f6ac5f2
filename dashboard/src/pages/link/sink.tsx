/** The fields of a link to HTTP or Kafka. */
import { sinkFields, type SinkField } from "../../model/link-sink";
import { Field, Input, Secret, Select, type Wiring } from "../../ui/fields";
import type { PartProps } from "./form";

export function SinkFields({ form, set, complaints, locked }: PartProps) {
  const control = ({ path, choices, kind, placeholder = "" }: SinkField, wiring: Wiring) => {
    const value = form.sink[path] ?? choices?.[0] ?? "";
    const write = (text: string) => set((now) => ({ sink: { ...now.sink, [path]: text } }));
    if (choices) return <Select {...{ wiring, value }} options={choices.map((one) => ({ value: one, text: one }))} onChange={write} />;
    if (kind === "secret") return <Secret {...{ wiring, value }} onInput={write} />;
    if (kind === "lines") return <textarea {...wiring} class="input" {...{ value, placeholder }} rows={3} spellcheck={false} onInput={(event) => write(event.currentTarget.value)} />;
    return <Input {...{ wiring, value, placeholder }} onInput={write} />;
  };
  return (
    <section class="card fields">
      {sinkFields(form.protocol).map((one) => (
        <Field key={one.path} field={one.path} label={one.label} {...{ complaints, locked }} required={one.path === "kafka.topic"} {...(one.hint ? { hint: one.hint } : {})}>
          {(wiring) => control(one, wiring)}
        </Field>
      ))}
    </section>
  );
}
