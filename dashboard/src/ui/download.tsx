import { useState } from "preact/hooks";
import { download } from "../api/client";
import { t } from "../i18n";
import { toast } from "../state/toasts";
import { Button } from "./controls";
import { sayError } from "./say";

/** The browser may read a file's URL some time after the click. */
const URL_LIFETIME_MS = 60_000;

export function saveFile(name: string, content: Blob): void {
  const href = URL.createObjectURL(content);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), URL_LIFETIME_MS);
}

/** Saves the file at an API path. A plain hyperlink would not send the token. `onSaved` gets the silent nodes. */
export function DownloadButton({ path, onSaved }: { path: string; onSaved?: (missing: string[]) => void }) {
  const [busy, setBusy] = useState(false);
  const save = async () => {
    setBusy(true);
    try {
      const { name, content, missing } = await download(path);
      saveFile(name, content);
      onSaved?.(missing);
    } catch (error) {
      toast("bad", sayError(error));
    }
    setBusy(false);
  };
  return (
    <Button icon="download" busy={busy} onClick={() => void save()}>
      {t("download")}
    </Button>
  );
}
