/** The dialogs for changing one's own password and for resetting that of another user. */
import { access, type User } from "../../api/access";
import { api } from "../../api/endpoints";
import { people } from "../../api/people";
import { t, type Key } from "../../i18n";
import { expireSession, passwordDialog, session, startSession } from "../../state/session";
import { toast } from "../../state/toasts";
import { EditDialog } from "../../ui/editing";
import { FormDialog, type Spec } from "../../ui/form";

export const passwordProblem = (text: string): Key | undefined => ([...text].length < 8 ? "password.short" : undefined);

const AGAIN: Spec<"again"> = { name: "again", label: "password.again", kind: "new-password", required: true, check: (text, all) => (text === all["next"] ? undefined : "password.differs") };

/** The server ends all the user's logins, so the dialog logs in again. */
export function PasswordDialog() {
  const name = session.value?.username;
  if (!name || !passwordDialog.value) return null;
  const generated = passwordDialog.value === "generated";
  return (
    <FormDialog
      title={t("password.change")}
      lead={t(generated ? "password.generated" : "password.lead")}
      submit={t("save")}
      cancel={t(generated ? "password.later" : "cancel")}
      onClose={() => (passwordDialog.value = null)}
      fields={[
        { name: "old", label: "password.old", kind: "current-password", required: true },
        { name: "next", label: "password.new", hint: "password.hint", kind: "new-password", required: true, check: (text, all) => (text === all["old"] ? "password.same" : passwordProblem(text)) },
        AGAIN,
      ]}
      onSubmit={async ({ old, next }) => {
        await access.changePassword(name, old, next);
        await api.login(name, next).then(startSession, expireSession);
        toast("good", t("password.changed"));
      }}
    />
  );
}

export function ResetPassword({ user, onSaved, onClose }: { user: User; onSaved: () => void; onClose: () => void }) {
  const name = user.username;
  return (
    <EditDialog
      title={t("password.reset")}
      lead={t("password.reset.lead", { name })}
      submit={t("password.reset")}
      onClose={onClose}
      stored={user}
      read={() => access.user(name)}
      fields={(): Spec<"next" | "again">[] => [{ name: "next", label: "password.new", hint: "password.hint", kind: "new-password", required: true, check: passwordProblem }, AGAIN]}
      save={async ({ next }, base) => {
        await people.resetPassword(name, base.revision, next);
        onSaved();
        toast("good", t("password.changed"));
      }}
    />
  );
}
