/** A link's Settings tab: the form, the revision, and the settings to copy to the remote cluster. */
import { useState } from "preact/hooks";
import { Refusal } from "../../api/client";
import { api } from "../../api/endpoints";
import type { Link } from "../../api/types";
import { t } from "../../i18n";
import { edited, isChanged, toForm, toJson, toRows, validate } from "../../model/link-form";
import { complaints as read } from "../../model/refusal";
import { toast } from "../../state/toasts";
import { Card, Notice } from "../../ui/blocks";
import { Button } from "../../ui/controls";
import { sayError } from "../../ui/say";
import { useComplaints } from "./complaints";
import { FormFields, focusFirst } from "./form";
import { useLeaving } from "../../ui/leaving";
import { OtherHalf } from "./notices";
import { TestConnection } from "./test";

export function Settings({ link, onSaved }: { link: Link; onSaved: () => void }) {
  // The link as it was when editing began. Polling brings newer versions, which must not overwrite the user's input.
  const [base, setBase] = useState(link);
  const [form, setForm] = useState(() => toForm(link));
  const { wrong, setWrong, onInput } = useComplaints(form.topics.length + form.send.length);
  const [busy, setBusy] = useState(false);
  const changed = isChanged(form, toForm(base));
  // Whether someone else has saved. Ignored during this form's own save, whose change event arrives before the
  // response. The comparison is `>` because the polled link may lag behind that response.
  const older = !busy && (link.revision ?? 0) > (base.revision ?? 0);
  useLeaving(changed);
  if (older && !changed) {
    setBase(link);
    setForm(toForm(link));
  }

  const start = (from: Link) => {
    setBase(from);
    setForm(toForm(from));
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
    setBusy(true);
    try {
      const saved = await api.updateLink(link.name, toJson(form, base), base.revision);
      toast("good", t("toast.updated"));
      start(saved);
      onSaved();
    } catch (error) {
      if (error instanceof Refusal) {
        const said = toRows(read(error.code, error.message), form.topics, form.send);
        setWrong(said);
        focusFirst(said);
      } else toast("bad", sayError(error));
    }
    setBusy(false);
  };

  return (
    <form class="link-form" onInput={onInput} onSubmit={(event) => void submit(event)} noValidate>
      {older && changed ? (
        <Notice tone="warn">
          <p>{t("settings.older")}</p>
          <Button small onClick={() => start(link)}>
            {t("settings.reload")}
          </Button>
        </Notice>
      ) : null}
      <FormFields form={form} set={(edit) => setForm((now) => edited(now, edit))} complaints={wrong} editing />
      <TestConnection key={link.revision} body={() => ({ ...toJson(form, base), name: link.name })} ready={form.server.trim() !== ""} />
      <div class="form-end">
        <Button type="submit" kind="primary" busy={busy} writes>
          {t("settings.submit")}
        </Button>
        {changed ? <Button onClick={() => start(older ? link : base)}>{t("settings.undo")}</Button> : null}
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
