/** The detail page of a link (U-6): status, statistics and settings. */
import { useMemo, useState } from "preact/hooks";
import { Refusal } from "../../api/client";
import { api } from "../../api/endpoints";
import type { Link, LinkEvent } from "../../api/types";
import { bufferPath } from "../../api/waiting";
import { t, word } from "../../i18n";
import { LinkRates } from "../../model/link-rates";
import { linkWord, partialOf, toneOf } from "../../model/status";
import { go, guardLeaving, LINK_TABS, linkHref, type LinkTab } from "../../router";
import { at } from "../../root";
import { cluster } from "../../state/cluster";
import { usePoll } from "../../state/poll";
import { Card, Empty, Failure, PageHead, When } from "../../ui/blocks";
import { Button, Skeleton, Switch, Tag } from "../../ui/controls";
import { DirectionsPicture } from "../../ui/topology";
import { TopicSample } from "../topics";
import { Waiting } from "../waiting";
import { pauseLink, removeLink, switchLink } from "./actions";
import { Budget } from "./budget";
import { Course, LastErrors } from "./course";
import { CrossingFacts } from "./crossing";
import { Events } from "./events";
import { NodeStatusTable } from "./nodes";
import { Notices } from "./notices";
import { OverTime } from "./over-time";
import { RegionFacts } from "./region";
import { RouteBrowser } from "./routes";
import { Settings } from "./settings";
import { Statistics } from "./statistics";
import { Stuck } from "./stuck";
import { TestConnection } from "./test";
import { toForm, toJson } from "../../model/link-form";

const EVERY_MS = 3000;

export function LinkDetail({ name, tab }: { name: string; tab: LinkTab }) {
  // Events do not announce figures such as the lag or the number of routes, so the link is polled at the full rate.
  const link = usePoll((signal) => api.link(name, { signal }), EVERY_MS, ["link", name]);
  const [busy, setBusy] = useState(false);
  const act = async (action: () => Promise<boolean>) => {
    setBusy(true);
    if (await action()) link.refresh();
    setBusy(false);
  };
  const gone = link.error instanceof Refusal && link.error.status === 404;
  const value = gone ? undefined : link.value;
  const state = value ? linkWord(value) : undefined;
  return (
    <>
      <PageHead title={name} back={{ href: at("/cluster-linking"), text: t("menu.links") }}>
        {value && state ? (
          <>
            <Tag tone={toneOf(state)}>{word("state", state)}</Tag>
            {value.paused && state !== "paused" ? <Tag tone="warn">{t("state.paused")}</Tag> : null}
            <span class="labelled">
              {t("links.enable")}
              <Switch on={value.enable} label={t("links.enable.of", { name })} writes busy={busy} onChange={(on) => void act(() => switchLink(value, on))} />
            </span>
            {value.enable ? (
              <Button icon={value.paused ? "play" : "pause"} writes busy={busy} onClick={() => void act(() => pauseLink(name, !value.paused))}>
                {t(value.paused ? "resume" : "pause")}
              </Button>
            ) : null}
            <Button
              icon="trash"
              writes
              onClick={() =>
                void act(async () => {
                  if (!(await removeLink(value))) return false;
                  guardLeaving(undefined);
                  go(at("/cluster-linking"));
                  return false;
                })
              }
            >
              {t("delete")}
            </Button>
          </>
        ) : null}
      </PageHead>
      {gone ? (
        <Empty title={t("link.gone", { name })}>
          <a href={at("/cluster-linking")}>{t("link.gone.back")}</a>
        </Empty>
      ) : (
        <Failure error={link.error} retry={link.refresh} />
      )}
      {link.loading && !value ? <Skeleton /> : null}
      {value ? (
        <>
          <nav class="tabs" aria-label={t("link.tabs")}>
            {LINK_TABS.map((one) => (
              <a key={one} href={linkHref(name, one)} aria-current={tab === one ? "page" : undefined}>
                {t(`tab.${one}`)}
              </a>
            ))}
          </nav>
          {tab === "overview" ? <LinkOverview link={value} onChanged={link.refresh} /> : null}
          {tab === "history" ? <OverTime link={name} classes={value.classes?.map((one) => one.name) ?? []} /> : null}
          {tab === "topics" ? <TopicSample link={name} /> : null}
          {tab === "buffer" ? <Waiting path={bufferPath(name)} /> : null}
          {tab === "routes" ? <RouteBrowser name={name} learnt={value.routes} first={value.protocol === "mqtt" ? "sent" : "learnt"} /> : null}
          {tab === "events" ? <LinkEvents link={value} /> : null}
        </>
      ) : null}
      {/* The form outlasts a deletion of its link, so that its input can still be copied. */}
      {tab === "settings" && link.value ? <Settings link={link.value} onSaved={link.refresh} /> : null}
    </>
  );
}

function LinkOverview({ link, onChanged }: { link: Link; onChanged: () => void }) {
  // Start the rates over when the link is enabled or disabled, because earlier readings no longer apply.
  const rates = useMemo(() => new LinkRates(), [link.enable]);
  const read = async (signal: AbortSignal) => {
    const report = await api.linkMetrics(link.name, { signal });
    return { report, traffic: { metrics: report.metrics, ...rates.next(Date.now(), report) } };
  };
  const metrics = usePoll(read, EVERY_MS, ["metrics", link.name, link.enable]);
  const { report, traffic = {} } = metrics.value ?? {};
  const local = cluster.value?.name ?? "–";
  return (
    <>
      <Notices link={link} local={local} onChanged={onChanged} />
      {link.warnings?.some((warning) => warning.code === "messages_stuck") ? <Stuck name={link.name} paused={link.paused === true} /> : null}
      <Card title={t("ways.title")} {...(link.since ? { actions: <SinceText at={link.since} /> } : {})}>
        <DirectionsPicture link={link} local={local} traffic={traffic} />
      </Card>
      <CrossingFacts link={link} />
      <RegionFacts link={link} />
      <Failure error={metrics.error} retry={metrics.refresh} />
      <Budget link={link} metrics={report?.metrics} />
      <Statistics link={link} report={report} refresh={metrics.refresh} />
      <NodeStatusTable link={link} report={report} local={local} />
      {linkWord(link) === "running" ? null : <TestConnection key={link.revision} body={() => ({ ...toJson(toForm(link), link), name: link.name })} ready />}
    </>
  );
}

function LinkEvents({ link }: { link: Link }) {
  const named = (event: LinkEvent) => (event.state === "rejected" && event.reason === "unknown_cluster" ? { ...event, state: "waiting" } : event);
  const events = usePoll(async (signal) => (await api.linkEvents(link.name, { signal })).map(named), 5000, ["events", link.name], ["links"]);
  if (events.loading) return <Skeleton />;
  return (
    <>
      <Course events={events.value ?? []} silent={partialOf(link)} />
      <LastErrors events={events.value ?? []} link={link} local={cluster.value?.name ?? "–"} />
      <Events polled={events} silent={partialOf(link)} />
    </>
  );
}

function SinceText({ at }: { at: string }) {
  return (
    <span class="soft">
      {t("since")} <When at={at} />
    </span>
  );
}
