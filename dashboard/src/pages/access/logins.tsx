/** The current logins of web UI and single sign-on users, which an administrator can end. */
import { access, type Login } from "../../api/access";
import { t, word } from "../../i18n";
import { usePoll } from "../../state/poll";
import { session } from "../../state/session";
import { attempt } from "../../ui/attempt";
import { Card, When } from "../../ui/blocks";
import { Button } from "../../ui/controls";
import { confirm } from "../../ui/dialog";
import { Table } from "../../ui/table";

export function Logins() {
  const polled = usePoll((signal) => access.logins({ signal }), 10_000, ["logins"]);
  const me = session.value?.username;
  const end = async (name: string) => {
    if (!(await confirm(t("logins.end.of", { name }), t("logins.end.question", { name }), t("logins.end"), true))) return;
    await attempt(() => access.endLogins(name), t("logins.ended", { name }));
    polled.refresh();
  };
  const actions = ({ username: name }: Login) =>
    name === me ? null : (
      <div class="row-actions">
        <Button small kind="quiet" writes label={t("logins.end.of", { name })} onClick={() => void end(name)}>
          {t("logins.end")}
        </Button>
      </div>
    );
  return (
    <Card title={t("logins.title")}>
      <Table
        label={t("logins.title")}
        rows={polled.value}
        source={polled}
        columns={[
          [t("form.username"), (login) => (login.username === me ? t("users.me", { name: me }) : login.username)],
          [t("nodes.role"), (login) => word("role", login.role)],
          [t("logins.since"), (login) => <When at={login.created_at} />],
          [t("logins.expires"), (login) => <When at={login.expires_at} />],
          [t("links.actions"), actions],
        ]}
      />
    </Card>
  );
}
