/** The "Test Connection" card, with the result and duration of each stage. The test saves nothing. */
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Refusal } from "../../api/client";
import { api } from "../../api/endpoints";
import type { TestReport } from "../../api/types";
import { t, word } from "../../i18n";
import { complaints } from "../../model/refusal";
import { reasonOf, stages } from "../../model/test-report";
import { cluster } from "../../state/cluster";
import { Card, Facts, Failure, ReasonNotice, When } from "../../ui/blocks";
import { Button } from "../../ui/controls";
import { Icon } from "../../ui/icons";
import { say } from "../../ui/say";

const INCOMPLETE = Symbol("no server address");

interface Props {
  body: () => Record<string, unknown>;
  /** Whether the form is complete enough to run the test. */
  ready: boolean;
}

export function TestConnection({ body, ready }: Props) {
  const [last, setLast] = useState<{ report: TestReport; settings: string; at: string }>();
  // A result holds only for the settings that were tested.
  const report = last && last.settings === JSON.stringify(body()) ? last.report : undefined;
  const [error, setError] = useState<unknown>();
  const [busy, setBusy] = useState(false);
  const stop = useRef<AbortController | undefined>(undefined);
  useEffect(() => () => stop.current?.abort(), []);
  const outcome = useRef<HTMLDivElement>(null);
  // Scroll the result into view, because the form's sticky buttons would otherwise cover it.
  useLayoutEffect(() => {
    if (last || error) outcome.current?.scrollIntoView({ block: "center" });
  }, [last, error]);
  const run = async () => {
    stop.current?.abort();
    const mine = (stop.current = new AbortController());
    setBusy(true);
    setError(undefined);
    setLast(undefined);
    try {
      const settings = body();
      setLast({ settings: JSON.stringify(settings), report: await api.testLink(settings, { signal: mine.signal }), at: new Date().toISOString() });
    } catch (failure) {
      if (!mine.signal.aborted) setError(failure);
    }
    setBusy(false);
  };
  const refused = error instanceof Refusal && error.status === 400 ? complaints(error.code, error.message) : [];
  return (
    <Card
      title={t("test.title")}
      actions={
        <Button small icon="play" busy={busy} writes onClick={() => (ready ? void run() : setError(INCOMPLETE))}>
          {t("test.run")}
        </Button>
      }
    >
      {!report && !error && !busy ? <p class="soft">{t(last ? "test.outdated" : "test.hint")}</p> : null}
      {refused.length > 0 ? (
        <div class="notice bad" role="alert">
          <Icon name="warn" />
          <div class="notice-text">
            {refused.map((one, index) => (
              <p key={index}>
                {one.field ? <code>{one.field}</code> : null} {say(one)}
              </p>
            ))}
          </div>
        </div>
      ) : error === INCOMPLETE ? (
        <p class="complaint" role="alert">
          {t("test.needs_server")}
        </p>
      ) : (
        <Failure error={error} />
      )}
      <div role="status" ref={outcome}>
        {report ? <Verdict report={report} body={body()} /> : null}
      </div>
      {report ? <p class="hint"><When at={last?.at} /></p> : null}
      {report || busy ? (
        <ol class="stages" aria-live="polite">
          {stages(report, body()["protocol"]).map((stage) => (
            <li key={stage.step} class={busy ? "waiting" : stage.state}>
              <span class="stage-mark" aria-hidden="true">
                {busy ? <span class="spinner" /> : stage.state === "done" ? <Icon name="check" size={16} /> : stage.state === "failed" ? <Icon name="close" size={16} /> : null}
              </span>
              <span>{word("stage", stage.step)}</span>
              <span class="sr-only">{busy ? t("loading") : word("stage.state", stage.state)}</span>
              <span class="stage-ms">{stage.ms === undefined ? "" : `${Math.round(stage.ms)} ms`}</span>
            </li>
          ))}
        </ol>
      ) : null}
      {(report?.warnings ?? []).map((warning) => (
        <ReasonNotice key={warning.code} reason={warning} tone="warn" />
      ))}
      {report?.connack ? (
        <details>
          <summary>{t("test.limits")}</summary>
          <Facts items={Object.entries(report.connack).filter(([, value]) => value !== null).map(([name, value]) => [name.replaceAll("_", " "), String(value)])} />
        </details>
      ) : null}
    </Card>
  );
}

function Verdict({ report, body }: { report: TestReport; body: Record<string, unknown> }) {
  const reason = reasonOf(report);
  const local = cluster.value?.name ?? "";
  const link = { name: String(body["name"]), server: String(body["server"]), clientid: String(body["clientid"] ?? local), enable: true, topics: [] };
  if (reason?.code === "unknown_cluster") return <p class="verdict warn">{t("half.test", { name: link.name })}</p>;
  const stage = word("stage", stages(report, body["protocol"]).find((one) => one.state === "failed")?.step ?? report.reached ?? "tcp");
  return (
    <>
      <p class={report.ok ? "verdict good" : "verdict bad"}>{report.ok ? t("test.good") : t("test.bad", { stage })}</p>
      {reason ? <ReasonNotice reason={reason} tone={report.ok ? "warn" : "bad"} link={link} local={local} /> : null}
    </>
  );
}
