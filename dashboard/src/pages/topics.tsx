/** The busiest topics of the cluster or of one link, counted for a limited time. */
import { useEffect, useRef, useState } from "preact/hooks";
import { Refusal } from "../api/client";
import { samples, type Direction, type Measure, type Sample, type TopicCount } from "../api/topics";
import { t } from "../i18n";
import { topicProblem } from "../model/messages";
import { perSecond, showBetween, showShare } from "../model/topics";
import { showBytes, showCount, showDuration, showRate } from "../model/units";
import { usePoll } from "../state/poll";
import { mayWrite } from "../state/session";
import { Card, Empty, Failure, MissingNodes, Notice, PageHead } from "../ui/blocks";
import { Button, Segmented, Tag } from "../ui/controls";
import { Form } from "../ui/form";
import { Table } from "../ui/table";
import { levelOptions } from "./levels";

const EVERY_MS = 1000;

export function BusiestTopics() {
  return (
    <>
      <PageHead title={t("menu.topics")} lead={t("topics.lead")} />
      <TopicSample />
    </>
  );
}

/** Without `link`, the form asks for an optional link or site. */
export function TopicSample({ link }: { link?: string }) {
  const [started, setStarted] = useState<Sample>();
  if (!mayWrite.value) return <Empty title={t("topics.admins")} />;
  const durations = [10, 30, 60, 300].map((seconds) => ({ value: String(seconds), text: seconds < 60 ? t("topics.seconds", { seconds }) : t("trace.minutes", { minutes: seconds / 60 }) }));
  return (
    <>
      <Card class="sample-form">
        <Form
          submit={t("trace.start")}
          fields={[
            { name: "levels", label: "levels", options: levelOptions() },
            { name: "seconds", label: "trace.duration", options: durations },
            { name: "topic", label: "trace.topic", check: (text) => (text ? topicProblem(text, "filter") : undefined) },
            { name: "link", label: "topics.link", initial: link, when: () => link === undefined },
          ]}
          onSubmit={async (form) =>
            setStarted(await samples.start({ duration_s: Number(form.seconds), levels: Number(form.levels) || undefined, topic: form.topic || undefined, link: form.link.trim() || undefined }))
          }
        />
      </Card>
      {started ? <Result key={started.id} started={started} /> : null}
    </>
  );
}

/** Reads a sample until it ends, and then keeps it in both orders, because the server soon forgets it. */
function useSample(started: Sample, sort: Measure) {
  const { id } = started;
  const [ended, setEnded] = useState<Record<Measure, Sample>>();
  const [isStopping, setStopping] = useState(false);
  const [isGone, setGone] = useState(false);
  const isRunning = useRef(true);
  const discard = () => {
    // If this request fails, the sample stops by itself when nobody reads it.
    if (isRunning.current && mayWrite.peek()) void samples.remove(id).catch(() => undefined);
    isRunning.current = false;
  };
  const read = async () => {
    if (ended) return ended[sort];
    const sample = await samples.read(id, sort);
    isRunning.current = sample.state === "running";
    if (isRunning.current && !isStopping) return sample;
    const other = await samples.read(id, sort === "bytes" ? "messages" : "bytes");
    setEnded({ bytes: other, messages: other, [sort]: sample });
    discard();
    return sample;
  };
  const { value, error, refresh } = usePoll(read, ended || isGone ? 0 : EVERY_MS, [id]);
  useEffect(() => setGone(error instanceof Refusal && error.status === 404), [error]);
  useEffect(() => discard, []);
  const stop = () => setStopping(true);
  return { sample: ended?.[sort] ?? value ?? started, isOver: ended !== undefined || isGone, isGone, isStopping, stop, error, refresh };
}

function Result({ started }: { started: Sample }) {
  const [sort, setSort] = useState<Measure>("bytes");
  const { sample, isOver, isGone, isStopping, stop, error, refresh } = useSample(started, sort);
  const orders = (["bytes", "messages"] as const).map((value) => ({ value, text: t(`top.${value}`) }));
  const time = showDuration(Math.max(sample.elapsed_ms, 1000));
  return (
    <div class="sample">
      <div class="tools">
        {isGone ? null : <Segmented label={t("topics.order")} value={sort} options={orders} onChange={setSort} />}
        <Tag tone={isOver ? "off" : "busy"}>{isOver ? t("topics.counted", { time }) : t("topics.counting", { time, all: showDuration(sample.duration_s * 1000) })}</Tag>
        {isOver ? null : (
          <Button small busy={isStopping} onClick={stop}>
            {t("topics.stop")}
          </Button>
        )}
      </div>
      {isGone || sample.state === "abandoned" ? <Notice tone="warn">{t("topics.abandoned")}</Notice> : <Failure error={error} retry={refresh} />}
      <MissingNodes nodes={sample.unreachable} />
      {sample.directions.map((counts) => (
        <Ranking key={counts.direction} counts={counts} sample={sample} />
      ))}
      <p class="hint">{t("topics.bytes")}</p>
    </div>
  );
}

function Ranking({ counts, sample: { sort, elapsed_ms, link = "" } }: { counts: Direction; sample: Sample }) {
  const title = t(`topics.way.${counts.direction}`, { name: link });
  const rate = (of: Pick<TopicCount, Measure>) => (sort === "bytes" ? `${showBytes(perSecond(of.bytes, elapsed_ms))}/s` : t("topology.rate", { rate: showRate(perSecond(of.messages, elapsed_ms)) }));
  const share = (row: TopicCount) => (
    <span class="share">
      <span class="share-bar" aria-hidden="true">
        <span style={{ width: `${(row[sort] / counts[sort]) * 100}%` }} />
      </span>
      {showShare(row[sort], counts[sort])}
    </span>
  );
  return (
    <Card title={title} class="by-topic" note={[t("count.messages", { count: counts.messages }), showBytes(counts.bytes), rate(counts)].join(" · ")}>
      {counts.exact ? null : <Notice tone="off">{t("topics.estimated")}</Notice>}
      <Table
        label={title}
        rows={counts.data}
        none={t("topics.none")}
        columns={[
          [t("form.topic"), (row) => <code>{row.topic}</code>],
          [t("measure.messages"), (row) => showBetween(row.messages, row.messages_max, showCount)],
          [t("measure.bytes"), (row) => showBetween(row.bytes, row.bytes_max, showBytes)],
          [t("rate.short"), rate],
          [t("topics.share"), share],
        ]}
      />
      {counts.other.messages > 0 ? <p class="hint">{t("topics.other", { count: counts.other.messages, bytes: showBytes(counts.other.bytes) })}</p> : null}
    </Card>
  );
}
