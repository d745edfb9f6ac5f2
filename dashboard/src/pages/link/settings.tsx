/** A link's Settings tab: the form, the revision, and the settings to copy to the remote cluster. */
import { Refusal } from "../../api/client";
import { api } from "../../api/endpoints";
import { isOutdated } from "../../api/revisions";
import type { Link } from "../../api/types";
import { t } from "../../i18n";
import { edited, hasSameSettings, isChanged, toForm, toJson, toRows, validate } from "../../model/link-form";
import { complaints as read } from "../../model/refusal";
import { toast } from "../../state/toasts";
import { Card } from "../../ui/blocks";
import { Button } from "../../ui/controls";
import { useEditing } from "../../ui/editing";
import { sayError } from "../../ui/say";
import { useComplaints } from "./complaints";
import { FormFields, focusFirst } from "./form";
import { useLeaving } from "../../ui/leaving";
import { OtherHalf } from "./notices";
import { TestConnection } from "./test";

export function Settings({ link, onSaved }: { link: Link; onSaved: () => void }) {
  const editing = useEditing({ stored: link, read: () => api.link(link.name), valuesOf: toForm, shown: toJson, isSame: hasSameSettings });
  const { base, values: form, busy } = editing;
  const { wrong, setWrong, onInput } = useComplaints(form);
  const changed = isChanged(form, toForm(base));
  useLeaving(changed);

  const undo = () => {
    editing.undo();
    setWrong([]);
  };

  const submit = async (event: Event) => {
    event.preventDefault();
    if (busy) return;
    const found = validate(form);
    setWrong(found);
    if (found.length > 0) {
      focusFirst(found);
      return;
    }
    try {
      await editing.save((values, over) => api.updateLink(link.name, toJson(values, over), over.revision));
      toast("good", t("toast.updated"));
      onSaved();
    } catch (error) {
      if (isOutdated(error)) return;
      if (error instanceof Refusal) {
        const said = toRows(read(error.code, error.message), form.topics, form.send);
        setWrong(said);
        focusFirst(said);
      } else toast("bad", sayError(error));
    }
  };

  return (
    <form class="link-form" onInput={onInput} onSubmit={(event) => void submit(event)} noValidate>
      {editing.conflict}
      <FormFields form={form} set={(edit) => editing.edit((now) => edited(now, edit))} complaints={wrong} editing />
      <TestConnection key={link.revision} body={() => ({ ...toJson(form, base), name: link.name })} ready={form.server.trim() !== ""} />
      <div class="form-end">
        <Button type="submit" kind="primary" busy={busy} writes>
          {t("settings.submit")}
        </Button>
        {changed ? <Button onClick={undo}>{t("settings.undo")}</Button> : null}
        {link.revision === undefined ? null : <span class="soft">{t("settings.revision", { revision: link.revision })}</span>}
      </div>
      {link.protocol ? null : (
        <Card title={t("counterpart.title")}>
          <OtherHalf link={link} />
        </Card>
      )}
    </form>
  );
}
