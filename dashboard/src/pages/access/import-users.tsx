/** Imports MQTT users from a file. The server reads it, first for a preview and then in portions. */
import { useState } from "preact/hooks";
import { people } from "../../api/people";
import { isOutdated } from "../../api/revisions";
import { t } from "../../i18n";
import { usePoll } from "../../state/poll";
import { toast } from "../../state/toasts";
import { Facts, Failure, Notice } from "../../ui/blocks";
import { Button, Skeleton } from "../../ui/controls";
import { Dialog } from "../../ui/dialog";
import { Field } from "../../ui/fields";
import { useLeaving } from "../../ui/leaving";
import { sayError } from "../../ui/say";

export function ImportButton({ onImported }: { onImported: () => void }) {
  const [open, setOpen] = useState(false);
  return (
    <>
      <Button writes onClick={() => setOpen(true)}>
        {t("import")}
      </Button>
      {open ? <ImportUsers onClose={() => setOpen(false)} onImported={onImported} /> : null}
    </>
  );
}

function ImportUsers({ onClose, onImported }: { onClose: () => void; onImported: () => void }) {
  const [{ file, choice }, setFile] = useState<{ file?: File; choice: number }>({ choice: 0 });
  const [{ done, busy, problem }, setRun] = useState({ done: 0, busy: false, problem: "" });
  const { value: preview, error, loading, refresh } = usePoll(async () => file && people.previewImport(file), 0, [choice]);
  useLeaving(busy);
  const pick = async (input: HTMLInputElement) => {
    const chosen = input.files?.[0];
    if (!chosen) return;
    // A copy, so that the import sends what the preview has shown. Without a value, the same file can be chosen again.
    const copy = new File([await chosen.arrayBuffer()], chosen.name);
    input.value = "";
    setFile((old) => ({ file: copy, choice: old.choice + 1 }));
    setRun({ done: 0, busy: false, problem: "" });
  };
  const run = async () => {
    if (!file || !preview) return;
    let skip = done;
    try {
      for (; skip < preview.total; skip += preview.portion) {
        setRun({ done: skip, busy: true, problem: "" });
        await people.importUsers(file, skip, preview.portion, preview.revisions[skip / preview.portion]);
      }
      toast("good", t("import.done", { count: preview.total - preview.skipped }));
      onClose();
    } catch (failure) {
      setRun({ done: skip, busy: false, problem: isOutdated(failure) ? t("import.outdated") : sayError(failure) });
      refresh();
    }
    onImported();
  };
  const button = (
    <Button kind="primary" writes busy={busy} off={!preview?.total || preview.failed > 0} onClick={() => void run()}>
      {t("import")}
    </Button>
  );
  return (
    <Dialog title={t("import.title")} onClose={() => busy || onClose()} actions={button} wide sticky>
      <Field field="file" label="import.file" hint="import.hint" complaints={[]}>
        {(wiring) => <input {...wiring} type="file" disabled={busy} onChange={(event) => void pick(event.currentTarget)} />}
      </Field>
      <Failure error={error} retry={refresh} />
      {file && loading ? <Skeleton /> : null}
      <div role="status">
        {preview ? (
          <>
            <Facts items={[[t("import.file"), file?.name], [t("import.added"), preview.added], [t("import.override"), preview.override], [t("import.skipped"), preview.skipped], [t("import.superusers"), preview.superusers]]} />
            {preview.warnings.map((text) => (
              <Notice tone="warn">{text}</Notice>
            ))}
            {preview.failed > 0 ? <Notice tone="bad">{t("import.failed", { count: preview.failed })}</Notice> : null}
            {busy || done > 0 ? <p>{t("import.progress", { done, total: preview.total })}</p> : null}
          </>
        ) : null}
        {problem ? <p class="complaint">{problem}</p> : null}
      </div>
      {preview?.failed ? (
        <pre class="payload" tabIndex={0}>
          {preview.errors.join("\n")}
        </pre>
      ) : null}
    </Dialog>
  );
}
