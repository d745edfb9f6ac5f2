/** One trace: where it continues, and the steps of each message. */
import { useMemo, useRef, useState } from "preact/hooks";
import { traces, type Trace, type TraceEvent, type TraceEvents, type TraceRemote } from "../../api/traces";
import { isKey, t } from "../../i18n";
import { sayStep } from "../../i18n/trace-steps";
import { hasProblem, microsBetween, timelines, toneOf, unconfirmed, type Timeline } from "../../model/trace";
import { showBytes, showDuration, showMicros } from "../../model/units";
import { at } from "../../root";
import { go } from "../../router";
import { usePoll } from "../../state/poll";
import { DeleteButton } from "../../ui/attempt";
import { Card, Empty, Failure, Notice, PageHead, When } from "../../ui/blocks";
import { Button, Segmented, Skeleton, Tag } from "../../ui/controls";
import { DownloadButton } from "../../ui/download";
import { Payload } from "../../ui/payload";

/** Number of timelines, and of steps in each, shown at first and added by each click on "Show more". */
const PORTION = 50;

export const selectorOf = ({ clientid, topic, ip }: Trace): string => [clientid, topic, ip].filter(Boolean).join(" · ");

export function StateTag({ trace }: { trace: Trace }) {
  return <Tag tone={trace.running ? "busy" : "off"}>{t(trace.running ? "trace.running" : "trace.ended")}</Tag>;
}

/** Reads the new events of a trace every second. `data` has all events so far. */
function useTrace(id: string) {
  const last = useRef<TraceEvents | undefined>(undefined);
  const read = async (signal: AbortSignal) => {
    do {
      const before = last.current?.data ?? [];
      const next = await traces.read(id, last.current?.cursor, { signal });
      last.current = { ...next, data: next.data.length > 0 ? [...before, ...next.data] : before };
    } while (last.current.more);
    return last.current;
  };
  return usePoll(read, 1000, ["trace", id]);
}

export function TraceTimeline({ id }: { id: string }) {
  const { value, error, doubt, loading, refresh } = useTrace(id);
  const [show, setShow] = useState<"all" | "problems">("all");
  const all = useMemo(() => timelines(value?.data ?? []), [value?.data]);
  const shown = show === "all" ? all : all.filter(hasProblem);
  const title = value ? selectorOf(value.trace) : t("menu.trace");
  const options = [
    { value: "all", text: t("trace.show.all") },
    { value: "problems", text: t("trace.show.problems") },
  ] as const;
  return (
    <>
      <PageHead title={title} back={{ href: at("/trace"), text: t("trace.all") }}>
        {value ? <StateTag trace={value.trace} /> : null}
        {value ? <DownloadButton path={traces.filePath(id)} /> : null}
        <DeleteButton name={title} question="trace.delete" remove={() => traces.remove(id)} done={() => go(at("/trace"))} />
      </PageHead>
      <Failure error={error} retry={refresh} />
      {loading && !value ? <Skeleton /> : null}
      {value ? (
        <>
          {value.restarted.length > 0 ? <Notice tone="warn">{t("trace.restarted", { nodes: value.restarted.join(", ") })}</Notice> : null}
          {value.remotes.map((remote) => (
            <RemoteNotice key={remote.name} {...remote} />
          ))}
          {value.remotes_omitted > 0 ? <Notice tone="warn">{t("trace.omitted", { count: value.remotes_omitted })}</Notice> : null}
          {value.dropped > 0 ? <Notice tone="warn">{t("trace.dropped", { count: value.dropped })}</Notice> : null}
          <div class="tools">
            <Segmented label={t("trace.show")} value={show} options={options} onChange={setShow} />
          </div>
          {shown.length > 0 ? <Timelines shown={shown} /> : <Empty title={t(all.length > 0 ? "trace.no_problems" : "trace.waiting")} doubt={{ ...doubt, missing: [...doubt.missing, ...value.restarted] }} />}
        </>
      ) : null}
    </>
  );
}

function RemoteNotice({ name, status }: TraceRemote) {
  const key = `state.trace.${status}`;
  return <Notice tone={status === "tracing" ? "good" : "warn"}>{isKey(key) ? t(key, { name }) : `${name}: ${status}`}</Notice>;
}

/** The first items of a list, and a button that shows more of them. */
function usePortion<T>(items: readonly T[]) {
  const [most, setMost] = useState(PORTION);
  const more = (
    <p class="soft">
      {t("count.of", { shown: most, all: items.length })}{" "}
      <Button small onClick={() => setMost(most + PORTION)}>
        {t("more")}
      </Button>
    </p>
  );
  return [items.slice(0, most), items.length > most ? more : null] as const;
}

function Timelines({ shown }: { shown: Timeline[] }) {
  const [portion, more] = usePortion(shown);
  return (
    <Card class="trace">
      <ol class="rows">
        {portion.map(({ key, steps }) => (
          <Steps key={key} steps={steps} />
        ))}
      </ol>
      {more}
    </Card>
  );
}

function Steps({ steps }: Pick<Timeline, "steps">) {
  const [portion, more] = usePortion(steps);
  const [first] = steps;
  const awaited = unconfirmed(steps);
  const published = steps.find((step) => step.payload !== undefined) ?? steps.find((step) => step.qos !== undefined);
  const after = (step: TraceEvent) => {
    const micros = microsBetween(first, step);
    return micros < 1_000_000 ? showMicros(micros) : showDuration(micros / 1000);
  };
  return (
    <li>
      <p class="trace-head">
        {first.topic ? <code>{first.topic}</code> : null}
        <span class="soft">
          <When at={first.time} />
          {published ? ` · QoS ${published.qos} · ${showBytes(published.payload_bytes ?? 0)}` : ""}
        </span>
        {awaited.length > 0 ? <span class="unconfirmed">{t("trace.unconfirmed", { names: awaited.slice(0, 3).join(", ") + (awaited.length > 3 ? ", …" : "") })}</span> : null}
      </p>
      <ol class="trace-steps">
        {portion.map((step, index) => (
          <li key={index} class={toneOf(step)}>
            <span class="soft after">{index > 0 ? `+${after(step)}` : ""}</span>
            <span class="place" title={step.node}>
              {step.cluster} <span class="soft">{step.node.split("@")[0]}</span>
            </span>
            <span class="step">
              {sayStep(step)} {step.topic && step.topic !== first.topic ? <code>{step.topic}</code> : null}
            </span>
          </li>
        ))}
      </ol>
      {more}
      {published?.payload === undefined ? null : <Payload base64={base64Of(published.payload, published.payload_encoding)} size={published.payload_bytes ?? 0} />}
    </li>
  );
}

const base64Of = (payload: string, encoding: TraceEvent["payload_encoding"]) => (encoding === "base64" ? payload : btoa(String.fromCharCode(...new TextEncoder().encode(payload))));
