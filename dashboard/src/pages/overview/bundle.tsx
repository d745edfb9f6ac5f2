/** The download of the archive for a bug report. */
import { useState } from "preact/hooks";
import { BUNDLE_PATH } from "../../api/endpoints";
import { t } from "../../i18n";
import { Card, MissingNodes } from "../../ui/blocks";
import { DownloadButton } from "../../ui/download";

export function SupportBundle() {
  const [missing, setMissing] = useState<string[]>();
  return (
    <Card title={t("bundle.title")} class="span2" actions={<DownloadButton path={BUNDLE_PATH} onSaved={setMissing} />}>
      <MissingNodes nodes={missing} />
      <p class="soft">{t("bundle.text")}</p>
    </Card>
  );
}
