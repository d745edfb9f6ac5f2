/** The access rules page: check a request, edit the cluster's rules, and view the nodes' rule files. */
import { useState } from "preact/hooks";
import { access, type Decision, type NodeRules, type Owner } from "../../api/access";
import { writes } from "../../api/client";
import { t, word } from "../../i18n";
import { sayRuleWarning } from "../../i18n/rule-warnings";
import { topicProblem } from "../../model/messages";
import { param } from "../../router";
import { usePoll } from "../../state/poll";
import { mayWrite } from "../../state/session";
import { toast } from "../../state/toasts";
import { Card, Failure, Notice, PageHead } from "../../ui/blocks";
import { Button, Skeleton } from "../../ui/controls";
import { useEditForm } from "../../ui/editing";
import { Form, optionsOf } from "../../ui/form";
import { useLeaving } from "../../ui/leaving";
import { chosen, spacesField } from "../../ui/padding";
import { CopiedRules } from "./copied";
import { ownerText, RuleSetDialog, scopes } from "./rule-set";

/** The file name under which the API lists the cluster's rules. */
const CLUSTER = "cluster";

const textOf = (node: NodeRules | undefined, file: string | undefined) => node?.files.find((one) => one.file === file)?.text ?? "";

/** The cluster's rules, taken from the node with the highest revision. */
function stored(nodes: NodeRules[]) {
  const revision = Math.max(0, ...nodes.map((node) => node.cluster_revision ?? 0));
  const latest = nodes.find((node) => node.cluster_revision === revision);
  return { revision, text: textOf(latest, CLUSTER), copiedFrom: latest?.copied_from };
}

export function Rules() {
  const { value, error, loading, refresh } = usePoll((signal) => access.rules({ signal }), 10_000, ["rules"]);
  return (
    <>
      <PageHead title={t("menu.rules")} lead={t("rules.lead")} />
      <Failure error={error} retry={refresh} />
      {loading ? <Skeleton /> : null}
      {value ? [<Check nodes={value} />, <RuleSets />, <Editor nodes={value} onSaved={refresh} />, <Files nodes={value} />] : null}
    </>
  );
}

function causeOf({ cause, file, line = 0 }: Decision): string {
  if (!file) return word("cause", cause);
  const [, scope, name = ""] = /^built_in_database\/(users|clients|all)(?:\/(.*))?$/s.exec(file) ?? [];
  return scope ? t("check.set", { line, owner: ownerText({ scope, name }) }) : t("check.rule", { line, file: file === CLUSTER ? t("rules.cluster") : file });
}

/** Opens any rule set, including those of users that the cluster does not store. */
function RuleSets() {
  const [owner, setOwner] = useState<Owner>();
  return (
    <Card title={t("rule_set.title")}>
      <Form
        submit={t("rule_set.show")}
        onSubmit={({ scope, name, spaces }) => setOwner({ scope, name: chosen(name, spaces) })}
        fields={[
          { name: "scope", label: "rule_set.scope", options: scopes() },
          { name: "name", label: "rule_set.name", required: true, when: (all) => all["scope"] !== "all" },
          spacesField((all) => [all["name"]]),
        ]}
      />
      {owner ? <RuleSetDialog owner={owner} onClose={() => setOwner(undefined)} /> : null}
    </Card>
  );
}

function Check({ nodes }: { nodes: NodeRules[] }) {
  const [query, setQuery] = useState<Record<string, string>>();
  // The check is repeated while its answer is shown, because a rule set, a file or the client's connection may change.
  const { value: answer, error, refresh } = usePoll(async (signal) => query && access.check(query, { signal }), query ? 3000 : 0, [query, stored(nodes).revision, writes.value]);
  // Any node may have answered, and files of the same name can differ, so collect the matching line from all nodes.
  const lines = [...new Set(nodes.map((node) => textOf(node, answer?.file).split("\n")[(answer?.line ?? 0) - 1]))];
  return (
    <Card title={t("check.title")} note={t("check.note")}>
      <Form
        submit={t("check.run")}
        onEdit={() => setQuery(undefined)}
        onSubmit={({ spaces, ...all }) => {
          setQuery({ ...all, clientid: chosen(all.clientid, spaces), username: chosen(all.username, spaces) });
          refresh();
        }}
        fields={[
          { name: "clientid", label: "clients.id", required: true, initial: param("clientid") },
          { name: "username", label: "form.username", initial: param("username") },
          spacesField((all) => [all["clientid"], all["username"]], param("clientid"), param("username")),
          { name: "action", label: "action", initial: param("action") || "publish", options: optionsOf("action", ["publish", "subscribe"]) },
          { name: "topic", label: "form.topic", required: true, initial: param("topic"), check: (text, all) => topicProblem(text, all["action"] === "publish" ? "name" : "filter") },
          { name: "ip_address", label: "check.address", initial: param("ip_address") },
          { name: "listener", label: "client.listener", initial: param("listener") },
          { name: "cert_common_name", label: "check.cn" },
          { name: "qos", label: "qos", options: optionsOf("qos", ["0", "1", "2"]) },
          { name: "retain", label: "console.retain", options: optionsOf("yes", ["false", "true"]) },
        ]}
      />
      <Failure error={error} />
      <div class="decision" role="status">
        {answer && !error ? (
          <Notice tone={answer.result === "allow" ? "good" : "bad"}>
            <strong>{word("verdict", answer.result)}</strong> ·{" "}
            {causeOf(answer)}
            {answer.narrowed_by ? <p>{t("check.narrowed", { rule: causeOf({ result: "deny", cause: "rule", ...answer.narrowed_by }) })}</p> : null}
            {answer.connection ? <p>{t("check.connected", { name: answer.connection.username ?? "–" })}</p> : null}
            {lines.length === 1 && lines[0] ? <pre class="code">{lines[0]}</pre> : null}
          </Notice>
        ) : null}
      </div>
    </Card>
  );
}

function Editor({ nodes, onSaved }: { nodes: NodeRules[]; onSaved: () => void }) {
  const current = stored(nodes);
  const { form, changed, undo } = useEditForm({
    stored: current,
    read: () => access.rules().then(stored),
    fields: ({ text }) => [{ name: "text", label: "rules.text", hint: "rules.hint", kind: "area", initial: text, locked: !mayWrite.value }],
    async save({ text }, base) {
      const isEmpty = text.trim() === "";
      const saved = isEmpty && base.revision === 0 ? base : stored(await access.saveRules(text, base.revision));
      onSaved();
      toast("good", t("toast.saved"));
      // The response may already have a later change, which the user has not seen.
      return isEmpty || saved.text === text ? saved : { ...base, text };
    },
  });
  useLeaving(changed);
  const warnings = [...new Set(nodes.flatMap((node) => node.warnings ?? []))].map((text) => <Notice tone="warn">{sayRuleWarning(text)}</Notice>);
  if (current.copiedFrom) {
    return (
      <Card title={t("rules.cluster")} class="rules">
        <CopiedRules source={current.copiedFrom} />
        {warnings}
        <pre class="payload" tabIndex={0}>
          {current.text}
        </pre>
      </Card>
    );
  }
  return (
    <Card title={t("rules.cluster")} class="rules">
      {warnings}
      <Form writes submit={t("save")} {...form}>
        {changed ? <Button onClick={undo}>{t("settings.undo")}</Button> : null}
      </Form>
    </Card>
  );
}

/** Lists the rule files, grouping nodes whose files are identical. */
function Files({ nodes }: { nodes: NodeRules[] }) {
  const groups = new Map<string, NodeRules>();
  for (const { node, no_match, files: all } of nodes) {
    const files = all.filter((one) => one.file !== CLUSTER);
    const key = JSON.stringify([no_match, files]);
    groups.set(key, { no_match, files, node: [groups.get(key)?.node, node].filter(Boolean).join(", ") });
  }
  return (
    <Card title={t("rules.files")} class="rule-files">
      {groups.size > 1 ? <Notice tone="warn">{t("rules.differ")}</Notice> : null}
      {[...groups.values()].map((group) => (
        <section key={group.node}>
          <h3>{group.node}</h3>
          {group.files.map((one) => [
            <p class="hint">{one.file}</p>,
            <pre class="payload" tabIndex={0}>
              {one.text}
            </pre>,
          ])}
          <p class="hint">{t("rules.no_match", { verdict: word("verdict", group.no_match) })}</p>
        </section>
      ))}
    </Card>
  );
}
