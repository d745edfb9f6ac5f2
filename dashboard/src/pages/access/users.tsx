/** The page of web UI users, who log in with a password. */
import { useState } from "preact/hooks";
import { access, type User } from "../../api/access";
import { t, word } from "../../i18n";
import { usePoll } from "../../state/poll";
import { session } from "../../state/session";
import { toast } from "../../state/toasts";
import { DeleteButton, EditButton } from "../../ui/attempt";
import { Card, PageHead } from "../../ui/blocks";
import { Button } from "../../ui/controls";
import { EditDialog } from "../../ui/editing";
import { optionsOf, type Spec } from "../../ui/form";
import { Table } from "../../ui/table";
import { Logins } from "./logins";
import { passwordProblem, ResetPassword } from "./password";

const NEW_USER: Spec<"username" | "password">[] = [
  { name: "username", label: "form.username", required: true, check: (text) => (/^[\w.@-]{1,64}$/.test(text) ? undefined : "users.name") },
  { name: "password", label: "form.password", hint: "password.hint", kind: "new-password", required: true, check: passwordProblem },
];

export function Users() {
  const polled = usePoll((signal) => access.users({ signal }), 10_000, ["users"]);
  const [open, setOpen] = useState<Partial<User>>();
  const [reset, setReset] = useState<User>();
  const me = session.value?.username;
  const actions = (user: User) => (
    <div class="row-actions">
      <EditButton name={user.username} onClick={() => setOpen(user)} />
      {user.username === me ? null : (
        <Button small kind="quiet" writes label={`${t("password.reset")} ${user.username}`} onClick={() => setReset(user)}>
          {t("password.reset")}
        </Button>
      )}
      {user.username === me ? null : <DeleteButton name={user.username} question="users.delete" remove={() => access.deleteUser(user)} done={polled.refresh} />}
    </div>
  );
  return (
    <>
      <PageHead title={t("menu.users")} lead={t("users.lead")}>
        <Button kind="primary" icon="plus" writes onClick={() => setOpen({})}>
          {t("links.create")}
        </Button>
      </PageHead>
      <Card>
        <Table
          label={t("menu.users")}
          rows={polled.value}
          source={polled}
          columns={[
            [t("form.username"), (user) => (user.username === me ? t("users.me", { name: me }) : user.username)],
            [t("nodes.role"), (user) => word("role", user.role)],
            [t("description"), (user) => user.description || "–"],
            [t("links.actions"), actions],
          ]}
        />
      </Card>
      {reset ? <ResetPassword user={reset} onSaved={polled.refresh} onClose={() => setReset(undefined)} /> : null}
      <Logins />
      {open ? (
        <EditDialog<Partial<User>, "username" | "password" | "role" | "description">
          title={open.username ?? t("users.create")}
          stored={open}
          read={() => access.user(open.username)}
          onClose={() => setOpen(undefined)}
          fields={(user) => [
            ...(open.username ? [] : NEW_USER),
            { name: "role", label: "nodes.role", initial: user.role, locked: open.username === me, options: optionsOf("role", ["viewer", "administrator"]) },
            { name: "description", label: "description", initial: user.description },
          ]}
          save={async (user, base, changed) => {
            await (open.username ? access.changeUser(open.username, base.revision, changed) : access.addUser(user));
            toast("good", t("toast.saved"));
            polled.refresh();
          }}
        />
      ) : null}
    </>
  );
}
