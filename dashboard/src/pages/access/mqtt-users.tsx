/** The MQTT users that the cluster stores. */
import { useState } from "preact/hooks";
import { access, type MqttUser } from "../../api/access";
import { t } from "../../i18n";
import { toast } from "../../state/toasts";
import { DeleteButton, EditButton } from "../../ui/attempt";
import { Cut } from "../../ui/blocks";
import { Button, Tag } from "../../ui/controls";
import { EditDialog } from "../../ui/editing";
import { optionsOf } from "../../ui/form";
import { chosen, spacesField } from "../../ui/padding";
import { usePages, type Column } from "../../ui/virtual";
import { ListPage, useListSearch } from "../list-page";
import { CopiedMark } from "./copied";
import { ImportButton } from "./import-users";
import { RuleSetDialog } from "./rule-set";

export function MqttUsers() {
  const search = useListSearch();
  const [open, setOpen] = useState<Partial<MqttUser>>();
  const [ruled, setRuled] = useState<MqttUser>();
  const rows = usePages(({ limit, cursor }, signal) => access.mqttUsers({ limit, cursor, like_user_id: search.settled }, { signal }), search.settled);
  const actions = (user: MqttUser) => (
    <>
      <Button small kind="quiet" label={`${t("rule_set.open")} ${user.user_id}`} onClick={() => setRuled(user)}>
        {t("rule_set.open")}
      </Button>
      {user.copied_from ? (
        <CopiedMark source={user.copied_from} />
      ) : (
        <>
          <EditButton name={user.user_id} onClick={() => setOpen(user)} />
          <DeleteButton name={user.user_id} question="mqtt_users.delete" remove={() => access.deleteMqttUser(user)} done={rows.refresh} />
        </>
      )}
    </>
  );
  const columns: Column<MqttUser>[] = [
    { name: "id", title: t("form.username"), cell: (user) => <Cut text={user.user_id} /> },
    { name: "super", title: t("mqtt_users.super"), cell: (user) => (user.is_superuser ? <Tag tone="warn">{t("mqtt_users.super")}</Tag> : "–") },
    { name: "actions", title: t("links.actions"), cell: actions },
  ];
  const create = (
    <Button kind="primary" icon="plus" writes onClick={() => setOpen({})}>
      {t("links.create")}
    </Button>
  );
  const known = open?.user_id !== undefined;
  return (
    <>
      <ListPage
        title={t("menu.mqtt_users")}
        lead={t("mqtt_users.lead")}
        class="mqtt-users"
        actions={[<ImportButton onImported={rows.refresh} />, create]}
        search={search}
        searchLabel={t("mqtt_users.search")}
        none={t("mqtt_users.none")}
        counted="count.users"
        rows={rows}
        columns={columns}
        rowKey={(user) => user.user_id}
        phoneRowHeight={48}
      />
      {ruled ? <RuleSetDialog owner={{ scope: "users", name: ruled.user_id }} superuser={ruled.is_superuser} onClose={() => setRuled(undefined)} /> : null}
      {open ? (
        <EditDialog
          title={open.user_id ?? t("mqtt_users.create")}
          stored={open}
          read={() => access.mqttUser(open.user_id)}
          onClose={() => setOpen(undefined)}
          fields={(user) => [
            { name: "user_id", label: "form.username", initial: open.user_id, locked: known, required: true },
            spacesField((all) => (known ? [] : [all["user_id"]])),
            { name: "password", label: "form.password", kind: "new-password", ...(known ? { hint: "mqtt_users.keep" } : { required: true }) },
            { name: "superuser", label: "mqtt_users.super", hint: "cause.superuser", initial: String(user.is_superuser ?? false), options: optionsOf("yes", ["false", "true"]) },
          ]}
          save={async ({ user_id, password, superuser, spaces }, base, changed) => {
            const is_superuser = superuser === "true";
            if (known) await access.changeMqttUser(user_id, base.revision, { is_superuser: changed.superuser ? is_superuser : undefined, password: changed.password });
            else await access.addMqttUser({ user_id: chosen(user_id, spaces), password, is_superuser });
            toast("good", t("toast.saved"));
            rows.refresh();
          }}
        />
      ) : null}
    </>
  );
}
