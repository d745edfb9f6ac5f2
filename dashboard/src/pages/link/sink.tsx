/** The required or the optional fields of a link to HTTP or Kafka. */
import { sinkFields, type SinkField } from "../../model/link-sink";
import { Field, Input, Secret, Select, type Wiring } from "../../ui/fields";
import type { PartProps } from "./part";

export function SinkFields({ form, set, complaints, locked, required }: PartProps & { required: boolean }) {
  const control = ({ path, choices, kind, placeholder = "" }: SinkField, wiring: Wiring) => {
    const value = form.sink[path] ?? choices?.[0] ?? "";
    const write = (text: string) => set((now) => ({ sink: { ...now.sink, [path]: text } }));
    if (choices) return <Select {...{ wiring, value }} options={choices.map((one) => ({ value: one, text: one }))} onChange={write} />;
    if (kind === "secret") return <Secret {...{ wiring, value }} onInput={write} />;
    if (kind === "lines") return <textarea {...wiring} class="input" {...{ value, placeholder }} rows={3} spellcheck={false} onInput={(event) => write(event.currentTarget.value)} />;
    return <Input {...{ wiring, value, placeholder }} onInput={write} />;
  };
  const fields = sinkFields(form.protocol).filter((one) => (one.required === true) === required);
  return (
    <>
      {fields.map((one) => (
        <Field key={one.path} field={one.path} label={one.label} {...{ complaints, locked, required }} {...(one.hint ? { hint: one.hint } : {})}>
          {(wiring) => control(one, wiring)}
        </Field>
      ))}
    </>
  );
}
