/** The page for join tokens and the cluster secret. Each is shown only once, on creation. */
import { useState } from "preact/hooks";
import { limits } from "../../api/limits";
import { t, type Key } from "../../i18n";
import { usePoll } from "../../state/poll";
import { attempt, DeleteButton } from "../../ui/attempt";
import { Card, Notice, PageHead, When } from "../../ui/blocks";
import { Button, CopyButton } from "../../ui/controls";
import { confirm, Dialog } from "../../ui/dialog";
import { Table } from "../../ui/table";

export function Joining() {
  const tokens = usePoll((signal) => limits.tokens({ signal }), 10_000, ["join tokens"]);
  const secret = usePoll((signal) => limits.secret({ signal }), 3000, ["cluster secret"]);
  const [made, setMade] = useState<{ title: Key; text: string }>();
  const run = (action: () => Promise<void>) => attempt(action, t("toast.saved")).then(tokens.refresh).then(secret.refresh);
  const ask = async (title: Key, text: Key, action: () => Promise<void>) => (await confirm(t(title), t(text), t(title), true)) && run(action);
  const create = async () => setMade({ title: "joining.token", text: (await limits.addToken()).token });
  const replace = async () => setMade({ title: "joining.secret", text: (await limits.replaceSecret()).secret ?? "" });
  const close = () => setMade(undefined);
  return (
    <>
      <PageHead title={t("menu.joining")} lead={t("joining.lead")}>
        <Button writes onClick={() => ask("joining.replace", "joining.replace.text", replace)}>
          {t("joining.replace")}
        </Button>
        <Button writes onClick={() => void ask("joining.revoke_all", "joining.revoke_all.text", limits.revokeAll)}>
          {t("joining.revoke_all")}
        </Button>
        <Button kind="primary" icon="plus" writes onClick={() => run(create)}>
          {t("links.create")}
        </Button>
      </PageHead>
      {secret.value?.replacing ? <Notice tone="warn">{t("joining.replacing", { nodes: secret.value.waiting_for.join(", ") || "–" })}</Notice> : null}
      <Card>
        <Table
          label={t("menu.joining")}
          rows={tokens.value}
          source={tokens}
          none={t("joining.none")}
          columns={[
            ["ID", (token) => <code>{token.id}</code>],
            [t("expires"), (token) => (token.expires_at === "infinity" ? t("never") : <When at={token.expires_at} />)],
            [t("links.actions"), (token) => <DeleteButton name={token.id} question="joining.revoke" remove={limits.revokeToken} done={tokens.refresh} />],
          ]}
        />
      </Card>
      {made ? (
        <Dialog title={t(made.title)} onClose={close} wide sticky actions={<Button kind="primary" onClick={close}>{t("done")}</Button>}>
          <p class="lead">{t("joining.once")}</p>
          <div class="paste">
            <pre>{made.text}</pre>
            <CopyButton text={made.text} />
          </div>
        </Dialog>
      ) : null}
    </>
  );
}
