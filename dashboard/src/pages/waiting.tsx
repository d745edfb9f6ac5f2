/** What waits in a session's queue or a link's buffer: a summary by topic, and the messages page by page. */
import { useState } from "preact/hooks";
import { waiting, type WaitingMessage, type WaitingPage, type WaitingSummary } from "../api/waiting";
import { t } from "../i18n";
import { showBytes, showCount, showDuration } from "../model/units";
import { usePoll, type Polled } from "../state/poll";
import { mayWrite } from "../state/session";
import { Card, Empty, Failure, Notice } from "../ui/blocks";
import { Button, Choice, Skeleton, Tag } from "../ui/controls";
import { Payload } from "../ui/payload";
import { Table } from "../ui/table";
import { levelOptions } from "./levels";

const PAGE_ROWS = 20;
const SUMMARY_ROWS = 10;

/** Nothing here is polled, because a summary reads the whole queue and each request for payloads is audited. */
export function Waiting({ path }: { path: string }) {
  const [levels, setLevels] = useState("");
  // The cursors that led to the current page; the server has none for going back.
  const [cursors, setCursors] = useState<string[]>([]);
  const [payloads, setPayloads] = useState(false);
  const query = { limit: PAGE_ROWS, cursor: cursors.at(-1), payload: payloads && mayWrite.value ? "base64" : "none" } as const;
  const summary = usePoll((signal) => waiting.summary(path, { limit: SUMMARY_ROWS, levels }, { signal }), 0, [path, levels]);
  const page = usePoll((signal) => waiting.page(path, query, { signal }), 0, [path, query]);
  const refresh = () => {
    summary.refresh();
    page.refresh();
  };
  const payloadButton = (
    <Button small icon="eye" onClick={() => setPayloads(!payloads)}>
      {t(payloads ? "waiting.payloads.hide" : "waiting.payloads")}
    </Button>
  );
  return (
    <div class="waiting">
      <div class="tools">
        <Button small icon="refresh" onClick={refresh}>
          {t("stats.refresh")}
        </Button>
        <span class="soft" role="status">
          {page.value ? t("waiting.count", { count: page.doubt.missing.length > 0 ? t("count.least", { count: page.value.meta.count }) : page.value.meta.count }) : ""}
        </span>
      </div>
      {page.value?.meta.count === 0 && !page.error ? (
        <Empty title={t("waiting.none")} doubt={page.doubt} />
      ) : (
        <>
          <Card title={t("waiting.summary")} actions={<Choice label={t("levels")} options={levelOptions()} value={levels} onChange={setLevels} />}>
            <Summary source={summary} />
          </Card>
          <Card title={t("waiting.messages")} note={t("waiting.order")} actions={mayWrite.value ? payloadButton : null}>
            <Messages source={page} />
            <Pager cursors={cursors} next={page.value?.meta.cursor} onChange={setCursors} />
          </Card>
        </>
      )}
    </div>
  );
}

function Summary({ source }: { source: Polled<WaitingSummary> }) {
  const { value } = source;
  return (
    <div class="by-topic">
      {value && !value.complete ? <Notice tone="warn">{t("waiting.partial", { examined: value.examined, count: value.count })}</Notice> : null}
      {value?.too_many_topics ? <Notice tone="warn">{t("waiting.too_many")}</Notice> : null}
      <Table
        label={t("waiting.summary")}
        rows={value?.data}
        source={source}
        none={t("waiting.none")}
        columns={[
          [t("form.topic"), (row) => <code>{row.topic}</code>],
          [t("measure.messages"), (row) => showCount(row.messages)],
          [t("payload.bytes"), (row) => showBytes(row.payload_bytes)],
          [t("waiting.oldest"), (row) => showDuration(row.oldest_age_ms)],
          [t("waiting.newest"), (row) => showDuration(row.newest_age_ms)],
        ]}
      />
      {value?.other_messages ? <p class="hint">{t("topics.other", { count: value.other_messages, bytes: showBytes(value.other_payload_bytes) })}</p> : null}
    </div>
  );
}

function Messages({ source: { value, error, loading, refresh } }: { source: Polled<WaitingPage> }) {
  return (
    <>
      <Failure error={error} retry={refresh} />
      {loading ? <Skeleton /> : null}
      {value?.data.length === 0 ? <Empty title={t("waiting.page.none")} /> : null}
      <ol class="rows">{value?.data.map((message) => <Message {...message} />)}</ol>
    </>
  );
}

function Message(message: WaitingMessage) {
  const { expires_in_ms: expiry, payload } = message;
  const facts = [
    message.from_clientid && t("waiting.from", { client: message.from_clientid }),
    `QoS ${message.qos}`,
    message.retain && t("waiting.retained"),
    showBytes(message.payload_bytes),
    message.class && t("waiting.class", { name: message.class }),
    expiry && t("waiting.expires", { time: showDuration(expiry) }),
    message.node,
  ];
  return (
    <li>
      <p class="trace-head">
        <code>{message.topic}</code>
        {message.state === "in_flight" ? <Tag tone="busy">{t("client.inflight")}</Tag> : null}
        {expiry === 0 ? <Tag tone="warn">{t("waiting.expired")}</Tag> : null}
        <time dateTime={message.received_at} title={message.received_at}>
          {t("waiting.age", { time: showDuration(message.age_ms) })}
        </time>
      </p>
      <p class="hint">{facts.filter(Boolean).join(" · ")}</p>
      {payload === undefined ? null : <Payload base64={payload} size={message.payload_bytes} />}
    </li>
  );
}

function Pager({ cursors, next, onChange }: { cursors: string[]; next: string | undefined; onChange: (cursors: string[]) => void }) {
  if (cursors.length === 0 && !next) return null;
  return (
    <div class="buttons pager">
      <span class="soft">{t("page.number", { number: cursors.length + 1 })}</span>
      <Button small off={cursors.length === 0} onClick={() => onChange(cursors.slice(0, -1))}>
        {t("page.previous")}
      </Button>
      <Button small off={!next} onClick={() => next && onChange([...cursors, next])}>
        {t("page.next")}
      </Button>
    </div>
  );
}
