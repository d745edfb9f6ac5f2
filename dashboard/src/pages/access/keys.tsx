/** The API keys page. A secret is shown only once, when its key is created. */
import { useState } from "preact/hooks";
import { access, type ApiKey } from "../../api/access";
import { t, word } from "../../i18n";
import { usePoll } from "../../state/poll";
import { attempt, DeleteButton, EditButton } from "../../ui/attempt";
import { Card, PageHead, When } from "../../ui/blocks";
import { Button, CopyButton, Switch, Tag } from "../../ui/controls";
import { Dialog } from "../../ui/dialog";
import { EditDialog } from "../../ui/editing";
import { optionsOf } from "../../ui/form";
import { Table } from "../../ui/table";

export function ApiKeys() {
  const polled = usePoll((signal) => access.keys({ signal }), 10_000, ["keys"]);
  const [open, setOpen] = useState<Partial<ApiKey>>();
  const [made, setMade] = useState<ApiKey>();
  const toggle = (key: ApiKey, enable: boolean) => void attempt(() => access.changeKey(key.name, key.revision, { enable }), t(enable ? "toast.enabled" : "toast.disabled")).then(polled.refresh);
  const actions = (key: ApiKey) => (
    <div class="row-actions">
      <EditButton name={key.name} onClick={() => setOpen(key)} />
      <DeleteButton name={key.name} question="keys.delete" remove={() => access.deleteKey(key)} done={polled.refresh} />
    </div>
  );
  const saved = (key?: ApiKey) => {
    setMade(key);
    polled.refresh();
  };
  return (
    <>
      <PageHead title={t("menu.keys")} lead={t("keys.lead")}>
        <Button kind="primary" icon="plus" writes onClick={() => setOpen({})}>
          {t("links.create")}
        </Button>
      </PageHead>
      <Card>
        <Table
          label={t("menu.keys")}
          rows={polled.value}
          source={polled}
          none={t("keys.none")}
          columns={[
            [t("nodes.name"), (key) => [key.name, <p class="hint">{key.desc}</p>]],
            [t("keys.key"), (key) => <code>{key.api_key}</code>],
            [t("nodes.role"), (key) => [word("role", key.role), <p class="hint">{key.scopes?.join(", ")}</p>]],
            [t("expires"), (key) => (key.expired ? <Tag tone="bad">{t("expired")}</Tag> : key.expired_at === "infinity" ? t("never") : <When at={key.expired_at} />)],
            [t("links.enable"), (key) => <Switch on={key.enable} writes label={t("links.enable.of", { name: key.name })} onChange={(on) => toggle(key, on)} />],
            [t("links.actions"), actions],
          ]}
        />
      </Card>
      {open ? <KeyForm stored={open} onSaved={saved} onClose={() => setOpen(undefined)} /> : null}
      {made && !open ? <NewSecret made={made} onClose={() => setMade(undefined)} /> : null}
    </>
  );
}

function KeyForm({ stored, onSaved, onClose }: { stored: Partial<ApiKey>; onSaved: (made?: ApiKey) => void; onClose: () => void }) {
  // The Swedish locale formats the local date as ISO 8601.
  const lastDay = ({ expired_at = "infinity" }: Partial<ApiKey>) => (expired_at === "infinity" ? "" : new Date(expired_at).toLocaleDateString("sv"));
  const endOf = (day: string) => new Date(`${day}T23:59:59`);
  const expiry = (day: string) => ({ expired_at: day ? endOf(day).toISOString() : "infinity" });
  return (
    <EditDialog
      title={stored.name ?? t("keys.create")}
      onClose={onClose}
      stored={stored}
      read={() => access.key(stored.name)}
      fields={(key) => [
        { name: "name", label: "nodes.name", initial: key.name, locked: !!key.name, required: true, check: (text) => (/^[\w-]{1,64}$/.test(text) ? undefined : "keys.name") },
        { name: "role", label: "nodes.role", initial: key.role, options: optionsOf("role", ["viewer", "publisher", "administrator"]) },
        { name: "day", label: "keys.day", hint: "keys.day.hint", kind: "date", initial: lastDay(key), check: (day) => (day === "" || day === lastDay(key) || endOf(day) > new Date() ? undefined : "keys.day.past") },
        { name: "desc", label: "description", initial: key.desc },
      ]}
      save={async ({ day, ...all }, base, { day: newDay, ...changed }) => {
        if (!base.name) return onSaved(await access.addKey({ ...all, ...expiry(day) }));
        await access.changeKey(base.name, base.revision, newDay === undefined ? changed : { ...changed, ...expiry(newDay) });
        onSaved();
      }}
    />
  );
}

function NewSecret({ made, onClose }: { made: ApiKey; onClose: () => void }) {
  const parts = [
    { name: t("keys.key"), text: made.api_key },
    { name: t("keys.secret"), text: made.api_secret ?? "" },
  ];
  return (
    <Dialog title={made.name} onClose={onClose} wide sticky actions={<Button kind="primary" onClick={onClose}>{t("done")}</Button>}>
      <p class="lead">{t("keys.once")}</p>
      {parts.map(({ name, text }) => (
        <div key={name} role="group" aria-label={name}>
          <h3>{name}</h3>
          <div class="paste">
            <pre>{text}</pre>
            <CopyButton text={text} />
          </div>
        </div>
      ))}
    </Dialog>
  );
}
