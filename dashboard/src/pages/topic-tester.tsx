/** The topic tester: shows which subscribers and links would get a message with a given topic, and why. */
import { useState } from "preact/hooks";
import { api } from "../api/endpoints";
import type { Crossing, Explain, Route } from "../api/types";
import { t, word } from "../i18n";
import { because, describe } from "../i18n/reasons";
import { topicProblem } from "../model/messages";
import { toneOf } from "../model/status";
import { at } from "../root";
import { go, linkHref } from "../router";
import { usePoll } from "../state/poll";
import { Card, Empty, Failure, PageHead } from "../ui/blocks";
import { Button, Skeleton, Tag } from "../ui/controls";
import { Field, Input } from "../ui/fields";

/** Maximum number of filters whose nodes and shared groups are fetched; the rest are listed by name only. */
const LOOKED_UP_MAX = 20;
/** Maximum number of rows per list, because a cluster may have a thousand links. */
const ROWS_MAX = 50;

interface Found {
  explain: Explain;
  routes: (Route | undefined)[];
}

async function ask(topic: string, signal: AbortSignal): Promise<Found> {
  const explain = await api.explain(topic, { signal });
  const routes = await Promise.all(
    explain.local.slice(0, LOOKED_UP_MAX).map((filter) =>
      api.routes({ limit: 1, topic: filter }, { signal }).then(
        (page) => page.data[0],
        () => undefined,
      ),
    ),
  );
  return { explain, routes };
}

export function TopicTester({ topic }: { topic: string }) {
  const [text, setText] = useState(topic);
  const problem = topic === "" ? undefined : topicProblem(topic, "name");
  const isAsked = topic !== "" && !problem;
  // The question is repeated, because subscriptions and links change while its answer is shown.
  const { value: answer, error, loading, refresh } = usePoll(async (signal) => (isAsked ? ask(topic, signal) : undefined), isAsked ? 5000 : 0, [topic]);
  const busy = isAsked && loading;
  const submit = (event: Event) => {
    event.preventDefault();
    const wanted = text.trim();
    if (wanted === "") return;
    if (wanted === topic) refresh();
    else go(at(`/topic-tester?topic=${encodeURIComponent(wanted)}`), "replace");
  };
  return (
    <>
      <PageHead title={t("menu.tester")} lead={t("tester.lead")} />
      <form class="card ask" onSubmit={submit}>
        <Field field="topic" label="tester.topic" hint="tester.topic.hint" complaints={problem ? [{ field: "topic", key: problem, params: {} }] : []}>
          {(wiring) => <Input wiring={wiring} value={text} onInput={setText} placeholder="global/orders/42" />}
        </Field>
        <Button type="submit" kind="primary" busy={busy}>
          {t("tester.run")}
        </Button>
      </form>
      <Failure error={error} retry={refresh} />
      {busy && !answer ? <Skeleton /> : null}
      {answer && topic && !problem ? <Explanation found={answer} /> : null}
    </>
  );
}

function Filters({ filters }: { filters: string[] | undefined }) {
  return (
    <span class="chips">
      {(filters ?? []).map((filter) => (
        <span class="chip" key={filter}>
          {filter}
        </span>
      ))}
    </span>
  );
}

function Incoming({ row: { incoming } }: { row: Crossing }) {
  if (!incoming) return null;
  return (
    <p class="soft">
      <Tag tone={incoming.received ? "good" : "off"}>{t(incoming.received ? "tester.received" : "tester.not_received")}</Tag> {because(incoming.because)}
    </p>
  );
}

function Rest({ all }: { all: number }) {
  return all > ROWS_MAX ? <p class="soft">{t("count.of", { shown: ROWS_MAX, all })}</p> : null;
}

function Explanation({ found }: { found: Found }) {
  const { explain, routes } = found;
  const links = [...explain.links].sort((a, b) => Number(b.forwarded) - Number(a.forwarded));
  const sites = explain.sites ?? [];
  // Filters that only shared groups subscribe to are listed under the groups instead.
  const plain = explain.local.map((filter, index) => ({ filter, nodes: routes[index]?.nodes })).filter((one) => one.nodes?.length !== 0);
  const groups = routes.flatMap((route) => (route?.groups ?? []).map((group) => ({ ...group, filter: route?.topic ?? "" })));
  return (
    <div class="grid two">
      <Card title={t("tester.local")}>
        {explain.local.length === 0 ? <Empty title={t("tester.local.none")} /> : null}
        <ul class="rows">
          {plain.slice(0, ROWS_MAX).map(({ filter, nodes }) => (
            <li key={filter}>
              <span class="chip">{filter}</span> <span class="soft">{nodes?.join(", ")}</span>
            </li>
          ))}
        </ul>
        <Rest all={plain.length} />
        {groups.length > 0 ? <h3>{t("tester.shared")}</h3> : null}
        <ul class="rows">
          {groups.slice(0, ROWS_MAX).map((group) => (
            <li key={group.group + group.filter}>
              <span class="chip">
                $share/{group.group}/{group.filter}
              </span>{" "}
              <span class="soft">{group.nodes.map((one) => `${one.node} (${one.members})`).join(", ")}</span>
            </li>
          ))}
        </ul>
      </Card>
      <Card title={t("tester.links")}>
        {links.length + sites.length === 0 ? <Empty title={t("tester.links.none")} /> : null}
        <ul class="rows">
          {links.slice(0, ROWS_MAX).map((row) => (
            <li key={row.name}>
              <p>
                <Tag tone={row.forwarded ? (row.status ? "warn" : "good") : "off"}>{t(row.forwarded ? "tester.carries" : "tester.not")}</Tag>{" "}
                <a href={linkHref(row.name)}>{row.name}</a> {row.status ? <Tag tone={toneOf(row.status)}>{word("state", row.status)}</Tag> : null}
              </p>
              <p class="soft">{because(row.because)}</p>
              {row.class ? <p class="soft">{t("budget.explained", { name: row.class.name, priority: row.class.priority })}</p> : null}
              {row.reason ? <p class="soft">{describe(row.reason).sentence}</p> : null}
              <Filters filters={row.matching} />
              <Incoming row={row} />
            </li>
          ))}
          {sites.map((row) => (
            <li key={`site ${row.name}`}>
              <p>
                <Tag tone={row.forwarded ? "good" : "off"}>{t(row.forwarded ? "tester.carries" : "tester.not")}</Tag>{" "}
                <a href={at(`/sites?search=${encodeURIComponent(row.name)}`)}>{t("tester.site", { name: row.name })}</a>
              </p>
              <p class="soft">{because(row.because)}</p>
              <Incoming row={row} />
            </li>
          ))}
        </ul>
        <Rest all={links.length} />
      </Card>
    </div>
  );
}
