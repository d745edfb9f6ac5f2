/** Simple forms generated from a list of fields, on a page or in a dialog. */
import { useState } from "preact/hooks";
import { isOutdated } from "../api/revisions";
import { t, word, type Key } from "../i18n";
import type { Complaint } from "../model/refusal";
import { Button } from "./controls";
import { confirm, Dialog } from "./dialog";
import { Field, Input, Secret, Select, type Wiring } from "./fields";
import type { Children } from "./icons";
import { useLeaving } from "./leaving";
import { sayError } from "./say";

export interface Spec<N extends string> {
  name: N;
  label: Key;
  hint?: Key;
  initial?: string | undefined;
  kind?: "new-password" | "current-password" | "area" | "lines" | "date";
  options?: readonly { value: string; text: string }[];
  required?: boolean;
  locked?: boolean;
  /** Shows the field only if this returns true. By default it is always shown. */
  when?: (all: Record<string, string>) => boolean;
  check?: (value: string, all: Record<string, string>) => Key | undefined;
}

/** Builds select options, each labelled with the translation of `prefix.value`. */
export const optionsOf = (prefix: string, values: readonly string[]) => values.map((value) => ({ value, text: word(prefix, value) }));

interface Props<N extends string> {
  fields: readonly Spec<N>[];
  submit: string;
  /** Errors thrown by this handler are shown below the fields. */
  onSubmit: (values: Record<N, string>) => Promise<unknown> | void;
  onEdit?: (name: string, value: string) => void;
  /** The values, if `useEditForm` keeps them. It also reports conflicts. */
  values?: Record<N, string>;
  /** Locks the fields during the submission, for a form that then closes. */
  closes?: boolean;
  /** Shown below the fields. */
  summary?: (values: Record<N, string>) => Children;
  writes?: boolean;
  /** Additional buttons, shown before the submit button. */
  children?: Children;
}

export const valuesOf = <N extends string>(fields: readonly Spec<N>[], typed: Record<string, string> = {}) =>
  Object.fromEntries(fields.map((one) => [one.name, typed[one.name] ?? one.initial ?? one.options?.[0]?.value ?? ""])) as Record<N, string>;

export function Form<N extends string>({ fields, submit, onSubmit, onEdit, summary, values: kept, closes, writes = false, children }: Props<N>) {
  const [typed, setTyped] = useState<Record<string, string>>({});
  const [wrong, setWrong] = useState<Complaint[]>([]);
  const [{ busy, error }, setCall] = useState<{ busy: boolean; error?: unknown }>({ busy: false });
  const values = kept ?? valuesOf(fields, typed);
  const shown = fields.filter((one) => one.when?.(values) ?? true);
  const send = async (form: HTMLFormElement) => {
    const found = shown.flatMap(({ name, required, locked, check }) => {
      const key = required && values[name] === "" ? "refusal.required_field" : check?.(values[name], values);
      return key && !locked ? [{ field: name, key, params: {} }] : [];
    });
    setWrong(found);
    if (found[0]) return form.querySelector<HTMLElement>(`[data-field="${found[0].field}"]`)?.focus();
    setCall({ busy: true });
    try {
      await onSubmit(values);
      setCall({ busy: false });
    } catch (failure) {
      setCall({ busy: false, error: kept && isOutdated(failure) ? undefined : failure });
    }
  };
  const edit = (name: string, value: string) => {
    setTyped((now) => ({ ...now, [name]: value }));
    setWrong((now) => now.filter((one) => one.field !== name));
    onEdit?.(name, value);
  };
  return (
    <form
      class="short-form"
      noValidate
      onSubmit={(event) => {
        event.preventDefault();
        if (!busy) void send(event.currentTarget);
      }}
    >
      {shown.map((spec) => (
        <Field key={spec.name} {...spec} {...(busy && closes ? { locked: true } : {})} field={spec.name} complaints={wrong} wide={spec.kind === "area"}>
          {(wiring) => <Control spec={spec} wiring={wiring} value={values[spec.name]} onInput={(value) => edit(spec.name, value)} />}
        </Field>
      ))}
      {summary?.(values)}
      {error ? (
        <p class="complaint wide" role="alert">
          {sayError(error, fields)}
        </p>
      ) : null}
      <div class="buttons wide">
        {children}
        <Button type="submit" kind="primary" busy={busy} writes={writes}>
          {submit}
        </Button>
      </div>
    </form>
  );
}

function Control({ spec, ...props }: { spec: Spec<string>; wiring: Wiring; value: string; onInput: (value: string) => void }) {
  const { wiring, value, onInput } = props;
  if (spec.options) return <Select wiring={wiring} value={value} options={spec.options} onChange={onInput} />;
  if (spec.kind === "area" || spec.kind === "lines") return <textarea {...wiring} class="input mono" rows={4} spellcheck={false} value={value} onInput={(event) => onInput(event.currentTarget.value)} />;
  if (spec.kind === undefined || spec.kind === "date") return <Input {...props} type={spec.kind ?? "text"} />;
  return <Secret {...props} autocomplete={spec.kind} />;
}

/** A form in a dialog, which closes when `onSubmit` succeeds. Only its Cancel button discards input without asking. */
export function FormDialog<N extends string>({ title, lead, cancel, wide = false, onClose, ...form }: Props<N> & { title: string; lead?: string; cancel?: string; wide?: boolean; onClose: () => void }) {
  const [edited, setEdited] = useState(false);
  useLeaving(edited);
  const submit = async (values: Record<N, string>) => {
    await form.onSubmit(values);
    onClose();
  };
  const edit = (name: string, value: string) => {
    setEdited(true);
    form.onEdit?.(name, value);
  };
  const dismiss = async () => {
    if (!edited || (await confirm(title, t("leave.question"), t("leave.yes"), true))) onClose();
  };
  return (
    <Dialog title={title} onClose={() => void dismiss()} wide={wide} sticky>
      {lead ? <p class="lead">{lead}</p> : null}
      <Form {...form} closes onEdit={edit} onSubmit={submit}>
        <Button onClick={onClose}>{cancel ?? t("cancel")}</Button>
      </Form>
    </Dialog>
  );
}
