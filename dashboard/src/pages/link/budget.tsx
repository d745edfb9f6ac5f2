/** Form fields and statistics for a link's traffic classes and bandwidth cap. */
import type { BufferMetrics, ClassMetrics, Link, LinkMetrics } from "../../api/types";
import { t, type Key } from "../../i18n";
import { CLASSES_MAX, classForm, type ClassForm } from "../../model/link-budget";
import { showBytes, showCount, showDuration } from "../../model/units";
import { Card, Facts, When } from "../../ui/blocks";
import { Button } from "../../ui/controls";
import { Field, Input, Select } from "../../ui/fields";
import { focusRowAbove, useFocusOnNewRow } from "../../ui/focus";
import { optionsOf } from "../../ui/form";
import { Table } from "../../ui/table";
import type { PartProps } from "./part";

const PRIORITIES = [9, 8, 7, 6, 5, 4, 3, 2, 1, 0].map((priority) => ({ value: String(priority), text: String(priority) }));

export function BudgetFields(props: PartProps) {
  const { form, set, complaints, locked } = props;
  const focusNew = useFocusOnNewRow(form.classes.length);
  const add = () => {
    focusNew(`classes.${form.classes.length + 1}.name`);
    set((now) => ({ classes: [...now.classes, classForm()] }));
  };
  const cap = (name: keyof typeof form.cap, label: Key, placeholder: string, hint?: Key) => (
    <Field field={`cap.${name}`} {...{ label, complaints, locked }} {...(hint ? { hint } : {})}>
      {(wiring) => <Input {...{ wiring, placeholder }} value={form.cap[name]} onInput={(value) => set((now) => ({ cap: { ...now.cap, [name]: value } }))} />}
    </Field>
  );
  return (
    <>
      {cap("rate", "budget.rate", "50KB/s", "budget.rate.hint")}
      {cap("volume", "budget.volume", "500MB/month", "budget.volume.hint")}
      {cap("reset_day", "budget.reset_day", "1")}
      <fieldset class="field wide">
        <legend>{t("budget.classes")}</legend>
        <p class="hint">{t("budget.classes.hint")}</p>
        {form.classes.map((one, index) => (
          <ClassFields key={index} {...props} {...{ one, index }} />
        ))}
        {form.classes.length < CLASSES_MAX ? (
          <Button icon="plus" small writes onClick={add}>
            {t("budget.class.add")}
          </Button>
        ) : null}
      </fieldset>
    </>
  );
}

function ClassFields({ set, complaints, locked, one, index }: PartProps & { one: ClassForm; index: number }) {
  // Field paths in the server's errors number the classes from 1.
  const number = index + 1;
  const write = (part: Partial<ClassForm>) => set((now) => ({ classes: now.classes.map((old, at) => (at === index ? { ...old, ...part } : old)) }));
  const field = (name: keyof ClassForm, label: Key) => ({ field: `classes.${number}.${name}`, label, complaints, locked });
  const text = (name: "name" | "max_age" | "buffer_share", label: Key, placeholder: string) => (
    <Field {...field(name, label)}>{(wiring) => <Input {...{ wiring, placeholder }} value={one[name]} onInput={(value) => write({ [name]: value })} />}</Field>
  );
  const flag = (name: "latest" | "live_first" | "exempt") => (
    <Field {...field(name, `budget.${name}`)}>
      {(wiring) => <Select wiring={wiring} value={String(one[name])} options={optionsOf("choice", ["false", "true"])} onChange={(value) => write({ [name]: value === "true" })} />}
    </Field>
  );
  const without = (all: ClassForm[]) => all.filter((_, at) => at !== index);
  const moveUp = () => {
    focusRowAbove(".traffic-class");
    set((now) => ({ classes: [...now.classes.slice(0, index - 1), one, ...without(now.classes).slice(index - 1)] }));
  };
  return (
    <div class="fields traffic-class" role="group" aria-label={t("budget.class.number", { number })}>
      {text("name", "budget.name", "alarms")}
      <Field {...field("topics", "budget.topics")}>
        {(wiring) => <textarea {...wiring} class="input" rows={2} spellcheck={false} value={one.topics} onInput={(event) => write({ topics: event.currentTarget.value })} />}
      </Field>
      <Field {...field("priority", "budget.priority")} hint="budget.priority.hint">
        {(wiring) => <Select wiring={wiring} value={one.priority} options={PRIORITIES} onChange={(priority) => write({ priority })} />}
      </Field>
      {text("max_age", "budget.max_age", "6h")}
      {text("buffer_share", "budget.share", "100%")}
      {flag("latest")}
      {flag("live_first")}
      {flag("exempt")}
      <div class="wide">
        {index > 0 ? (
          <Button small writes label={t("budget.class.up", { number })} onClick={moveUp}>
            {t("budget.up")}
          </Button>
        ) : null}{" "}
        <Button small icon="trash" writes label={t("budget.class.remove", { number })} onClick={() => set((now) => ({ classes: without(now.classes) }))} />
      </div>
    </div>
  );
}

export function showDrain({ messages, drain_s }: BufferMetrics): string {
  return messages === 0 ? "–" : drain_s === undefined ? t("budget.drain.never") : showDuration(drain_s * 1000);
}

export const showRatio = (ratio: number | undefined) => (ratio === undefined ? "–" : `${ratio.toFixed(1)}:1`);

/** The statistics card for traffic classes and the cap. Renders nothing if the link has neither. */
export function Budget({ link, metrics }: { link: Link; metrics: LinkMetrics | undefined }) {
  const { classes, volume } = metrics ?? {};
  if (!classes && !link.cap) return null;
  const rate = link.cap?.rate ? [[t("budget.rate"), link.cap.rate] as const] : [];
  const used = volume
    ? [
        [t("budget.volume"), t("budget.used", { used: showBytes(volume.used), limit: showBytes(volume.limit) })] as const,
        [t("budget.resets"), <When at={new Date(volume.resets_at_ms).toISOString()} />] as const,
      ]
    : [];
  const columns: [string, (row: ClassMetrics) => string][] = [
    [t("budget.class"), (row) => row.name],
    [t("budget.priority"), (row) => String(row.priority)],
    [t("budget.waiting"), ({ buffer }) => `${showCount(buffer.messages)} (${showBytes(buffer.bytes)})`],
    [t("budget.oldest"), ({ buffer }) => (buffer.lag_ms === undefined ? "–" : showDuration(buffer.lag_ms))],
    [t("budget.drain"), ({ buffer }) => showDrain(buffer)],
    [t("budget.sent"), (row) => showCount(row.sent)],
    [t("stats.dropped"), (row) => showCount(row.dropped_expired + row.dropped_queue_full + row.dropped_replaced)],
    [t("budget.line"), (row) => showBytes(row.line_bytes)],
    [t("budget.ratio"), (row) => showRatio(row.compression_ratio)],
  ];
  return (
    <Card title={t("budget.title")} class="budget">
      {link.cap ? <Facts items={[...rate, ...used]} /> : null}
      {classes ? <Table label={t("budget.classes")} rows={classes} columns={columns} /> : null}
    </Card>
  );
}
