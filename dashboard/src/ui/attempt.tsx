/** Helpers that run an action and show its result as a toast. */
import { t, type Key } from "../i18n";
import { toast } from "../state/toasts";
import { Button } from "./controls";
import { confirm } from "./dialog";
import { sayError } from "./say";

export async function attempt(action: () => Promise<unknown>, done: string): Promise<boolean> {
  try {
    await action();
    toast("good", done);
    return true;
  } catch (error) {
    toast("bad", sayError(error));
    return false;
  }
}

/** A delete button that asks for confirmation. `question` is the key of the text that explains the consequences. */
export function DeleteButton({ name, question, remove, done }: { name: string; question: Key; remove: (name: string) => Promise<void>; done: () => void }) {
  const ask = async () => {
    if (!(await confirm(t("delete.title"), t(question, { name }), t("delete"), true))) return;
    // Refresh after a refusal too, because the row may be outdated.
    await attempt(() => remove(name), t("toast.deleted"));
    done();
  };
  return (
    <Button small kind="quiet" writes label={t("links.delete.of", { name })} onClick={() => void ask()}>
      {t("delete")}
    </Button>
  );
}

export function EditButton({ name, onClick }: { name: string; onClick: () => void }) {
  return (
    <Button small kind="quiet" writes label={`${t("edit")} ${name}`} onClick={onClick}>
      {t("edit")}
    </Button>
  );
}
