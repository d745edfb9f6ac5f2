import { useMemo } from "preact/hooks";
import { t } from "../i18n";
import { readable } from "../model/messages";
import { showBytes } from "../model/units";

/** Shows a message payload as text or hex, never as markup. */
export function Payload({ base64, size }: { base64: string; size: number }) {
  const { text, hex, shown } = useMemo(() => readable(base64, size), [base64, size]);
  const notes = [hex ? t("payload.hex") : "", shown < size ? t("payload.cut", { shown: showBytes(shown), all: showBytes(size) }) : ""].filter(Boolean);
  if (size === 0) return <p class="soft">{t("payload.empty")}</p>;
  return (
    <>
      <pre class="payload" tabIndex={0}>
        {text}
      </pre>
      {notes.length > 0 ? <p class="hint">{notes.join(" · ")}</p> : null}
    </>
  );
}
