/** The page for starting a trace and choosing one. With `?id=`, it shows that trace. */
import { traces, type Trace } from "../../api/traces";
import { t } from "../../i18n";
import { topicProblem } from "../../model/messages";
import { at } from "../../root";
import { go, page, param } from "../../router";
import { usePoll } from "../../state/poll";
import { mayWrite } from "../../state/session";
import { DeleteButton } from "../../ui/attempt";
import { Card, Cut, Empty, PageHead, When } from "../../ui/blocks";
import { Form, optionsOf } from "../../ui/form";
import { chosen, spacesField } from "../../ui/padding";
import { Table } from "../../ui/table";
import { selectorOf, StateTag, TraceTimeline } from "./timeline";

const traceHref = (id: string) => at(`/trace?id=${encodeURIComponent(id)}`);

export function Traces() {
  const id = page.value.page === "trace" ? param("id") : "";
  if (id && mayWrite.value) return <TraceTimeline key={id} id={id} />;
  return (
    <>
      <PageHead title={t("menu.trace")} lead={t("trace.lead")} />
      {mayWrite.value ? (
        <div class="grid">
          <NewTrace />
          <AllTraces />
        </div>
      ) : (
        <Empty title={t("trace.admins")} />
      )}
    </>
  );
}

function NewTrace() {
  return (
    <Card title={t("trace.new")}>
      <Form
        submit={t("trace.start")}
        fields={[
          { name: "clientid", label: "trace.client", check: (text, all) => (text || all["topic"] || all["ip"] ? undefined : "trace.nothing") },
          { name: "topic", label: "trace.topic", check: (text) => (text ? topicProblem(text, "filter") : undefined) },
          spacesField((all) => [all["clientid"], all["topic"]]),
          { name: "ip", label: "trace.ip" },
          { name: "minutes", label: "trace.duration", initial: "5", options: [1, 5, 15, 60].map((minutes) => ({ value: String(minutes), text: t("trace.minutes", { minutes }) })) },
          { name: "payloads", label: "trace.payloads", options: optionsOf("yes", ["false", "true"]) },
        ]}
        onSubmit={async ({ clientid, topic, ip, minutes, payloads, spaces }) => {
          const selector = { clientid: chosen(clientid, spaces) || undefined, topic: chosen(topic, spaces) || undefined, ip: ip.trim() || undefined };
          const { trace } = await traces.start({ ...selector, duration_s: Number(minutes) * 60, payloads: payloads === "true" });
          go(traceHref(trace.id));
        }}
      />
    </Card>
  );
}

function AllTraces() {
  const polled = usePoll((signal) => traces.list({ signal }), 5000, ["traces"]);
  return (
    <Card title={t("trace.all")}>
      <Table<Trace>
        label={t("trace.all")}
        rows={polled.value?.slice().reverse()}
        source={polled}
        none={t("trace.none")}
        columns={[
          [t("trace.what"), (trace) => <Cut mono text={selectorOf(trace)} href={traceHref(trace.id)} />],
          [t("status"), (trace) => <StateTag trace={trace} />],
          [t("trace.by"), (trace) => trace.started_by],
          [t("trace.ends"), (trace) => <When at={trace.ends_at} />],
          [t("links.actions"), (trace) => <DeleteButton name={selectorOf(trace)} question="trace.delete" remove={() => traces.remove(trace.id)} done={polled.refresh} />],
        ]}
      />
    </Card>
  );
}
