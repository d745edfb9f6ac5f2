/** The rules of one user, one client ID or all clients. Each change is saved at once. */
import { useState } from "preact/hooks";
import { access, type Owner, type Rule, type RuleSet } from "../../api/access";
import { t, word } from "../../i18n";
import { sayRuleWarning } from "../../i18n/rule-warnings";
import { usePoll } from "../../state/poll";
import { Failure, Notice } from "../../ui/blocks";
import { Button, Tag } from "../../ui/controls";
import { Dialog } from "../../ui/dialog";
import { focusRowAbove } from "../../ui/focus";
import { Form, optionsOf } from "../../ui/form";
import { Table } from "../../ui/table";
import { CopiedRules } from "./copied";

export const scopes = () => [
  { value: "users", text: t("form.username") },
  { value: "clients", text: t("clients.id") },
  { value: "all", text: t("rule_set.all") },
];

export const ownerText = ({ scope, name }: Owner) => (scope === "all" ? t("rule_set.all") : t(scope === "users" ? "rule_set.user" : "rule_set.client", { name }));

/** The fields that narrow a rule, as `name: value`. */
function conditions(rule: Rule): string {
  const hidden = ["permission", "action", "topic", new Set(rule.qos).size === 3 && "qos", rule.retain === "all" && "retain"];
  const shown = Object.entries(rule).filter(([name]) => !hidden.includes(name));
  return shown.map(([name, value]) => `${name}: ${String(value)}`).join(" · ");
}

export function RuleSetDialog({ owner, superuser, onClose }: { owner: Owner; superuser?: boolean; onClose: () => void }) {
  const source = usePoll((signal) => access.ruleSet(owner, { signal }), 10_000, [owner.scope, owner.name]);
  const [error, setError] = useState<unknown>();
  const [busy, setBusy] = useState(false);
  // The set as it was read after a save. It is shown until the next poll, so that a further change is based on it.
  const [reread, setReread] = useState<{ set: RuleSet; over: unknown }>();
  const set = reread && reread.over === source.value ? reread.set : source.value;
  const [rules, copiedFrom] = [set?.rules ?? [], set?.copied_from];
  const save = async (next: Rule[]) => {
    setError(undefined);
    setBusy(true);
    try {
      await access.saveRuleSet(owner, set?.revision ?? 0, next);
    } finally {
      await access.ruleSet(owner).then((now) => setReread({ set: now, over: source.value }), setError);
      source.refresh();
      setBusy(false);
    }
  };
  const actions = (rule: Rule) => {
    const [index, others] = [rules.indexOf(rule), rules.filter((other) => other !== rule)];
    const press = (next: Rule[]) => {
      if (next.includes(rule)) focusRowAbove("tr");
      void save(next).catch(setError);
    };
    const button = (text: string, next: Rule[]) => (
      <Button small kind="quiet" writes off={busy} label={`${text} ${index + 1}`} onClick={() => press(next)}>
        {text}
      </Button>
    );
    return (
      <div class="row-actions">
        {button(t("delete"), others)}
        {index > 0 ? button(t("rule_set.up"), [...others.slice(0, index - 1), rule, ...others.slice(index - 1)]) : null}
      </div>
    );
  };
  return (
    <Dialog title={ownerText(owner)} onClose={onClose} wide sticky>
      <div class="rule-set">
        {copiedFrom ? <CopiedRules source={copiedFrom} /> : <p class="soft">{t("rule_set.lead")}</p>}
        {superuser ? <Notice tone="warn">{t("cause.superuser")}</Notice> : null}
        {set?.warnings?.map((text) => <Notice tone="warn">{sayRuleWarning(text)}</Notice>)}
        <Failure error={error} />
        <Table
          label={t("menu.rules")}
          rows={set?.rules}
          source={source}
          none={t("rule_set.none")}
          columns={[
            [t("rule_set.permission"), (rule) => [`${rules.indexOf(rule) + 1}. `, <Tag tone={rule.permission === "allow" ? "good" : "bad"}>{word("verdict", rule.permission)}</Tag>]],
            [t("action"), (rule) => word("action", rule.action)],
            [t("form.topic"), (rule) => [<code>{rule.topic}</code>, <p class="hint">{conditions(rule)}</p>]],
            ...(copiedFrom ? [] : [[t("links.actions"), actions] as const]),
          ]}
        />
        {copiedFrom ? null : <AddRule add={(rule) => save([...rules, rule])} />}
      </div>
    </Dialog>
  );
}

function AddRule({ add }: { add: (rule: Rule) => Promise<void> }) {
  const any = { value: "all", text: t("rule_set.any") };
  return (
    <Form
      writes
      submit={t("rule_set.add")}
      fields={[
        { name: "filter", label: "form.topic", required: true },
        { name: "permission", label: "rule_set.permission", options: optionsOf("verdict", ["allow", "deny"]) },
        { name: "action", label: "action", options: optionsOf("action", ["all", "publish", "subscribe"]) },
        { name: "qos", label: "qos", options: [any, ...["0", "1", "2", "0, 1", "0, 2", "1, 2"].map((value) => ({ value, text: value }))] },
        { name: "retain", label: "console.retain", options: [any, ...optionsOf("yes", ["false", "true"])] },
      ]}
      onSubmit={({ filter, permission, action, qos, retain }) =>
        add({ permission, action, topic: filter, qos: qos === "all" ? [0, 1, 2] : qos.split(",").map(Number), retain: retain === "all" ? retain : retain === "true" })
      }
    />
  );
}
