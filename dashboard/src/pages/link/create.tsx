import { useState } from "preact/hooks";
import { Refusal } from "../../api/client";
import { api } from "../../api/endpoints";
import { t, word, type Key } from "../../i18n";
import { isSink } from "../../model/link-sink";
import { pasted } from "../../model/counterpart";
import { edited, emptyForm, isChanged, toForm, toJson, toRows, validate } from "../../model/link-form";
import { complaints as read } from "../../model/refusal";
import { go, guardLeaving, linkHref } from "../../router";
import { at } from "../../root";
import { cluster } from "../../state/cluster";
import { toast } from "../../state/toasts";
import { PageHead } from "../../ui/blocks";
import { Button } from "../../ui/controls";
import { FormDialog } from "../../ui/form";
import { sayError } from "../../ui/say";
import { useComplaints } from "./complaints";
import { FormFields, focusFirst } from "./form";
import { TestConnection } from "./test";
import { useLeaving } from "../../ui/leaving";

function pasteProblem(text: string): Key | undefined {
  const link = pasted(text);
  if (!link) return "paste.bad";
  return link.name === cluster.value?.name ? "paste.own" : undefined;
}

export function LinkCreate() {
  const [form, setForm] = useState(emptyForm);
  const { wrong, setWrong, onInput } = useComplaints(form);
  const [busy, setBusy] = useState(false);
  const [pasting, setPasting] = useState(false);
  useLeaving(isChanged(form, emptyForm()));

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
      const link = await api.createLink(toJson(form));
      toast("good", t("toast.created"));
      guardLeaving(undefined);
      go(linkHref(link.name));
    } catch (error) {
      setBusy(false);
      if (!(error instanceof Refusal)) {
        toast("bad", sayError(error));
        return;
      }
      const said = toRows(read(error.code, error.message), form.topics, form.send);
      setWrong(said);
      focusFirst(said);
    }
  };

  return (
    <>
      <PageHead title={word("create.title", form.protocol)} lead={t(isSink(form.protocol) ? "create.lead.sink" : form.protocol === "mqtt" ? "create.lead.mqtt" : "create.lead")} back={{ href: at("/cluster-linking"), text: t("menu.links") }}>
        <Button icon="copy" writes onClick={() => setPasting(true)}>
          {t("paste")}
        </Button>
      </PageHead>
      {pasting ? (
        <FormDialog
          title={t("paste")}
          submit={t("paste.apply")}
          fields={[{ name: "pasted", label: "paste.text", hint: "paste.hint", kind: "area", check: pasteProblem }]}
          onClose={() => setPasting(false)}
          onSubmit={(values) => {
            const link = pasted(values.pasted);
            if (link) setForm(toForm(link));
            setWrong([]);
          }}
        />
      ) : null}
      <form class="link-form" onInput={onInput} onSubmit={(event) => void submit(event)} noValidate>
        <FormFields form={form} set={(edit) => setForm((now) => edited(now, edit))} complaints={wrong} editing={false} busy={busy} />
        <TestConnection body={() => toJson(form)} ready={form.server.trim() !== ""} />
        <div class="form-end">
          <Button type="submit" kind="primary" busy={busy} writes>
            {t("create.submit")}
          </Button>
          <Button onClick={() => go(at("/cluster-linking"))}>{t("cancel")}</Button>
        </div>
      </form>
    </>
  );
}
