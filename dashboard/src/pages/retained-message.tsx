/** One retained message. Only administrators get its payload and properties, and the server audits that. */
import { useMemo, useState } from "preact/hooks";
import { api } from "../api/endpoints";
import type { MessageProperties, WholeRetained } from "../api/people";
import type { Retained } from "../api/types";
import { t } from "../i18n";
import { readable } from "../model/messages";
import { bytesOf, formsOf, type PayloadForm } from "../model/payload";
import { showBytes } from "../model/units";
import { usePoll } from "../state/poll";
import { mayWrite } from "../state/session";
import { Facts, Failure, When } from "../ui/blocks";
import { Button, Segmented, Skeleton } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { saveFile } from "../ui/download";

export function RetainedMessage({ row, onClose }: { row: Retained; onClose: () => void }) {
  const admin = mayWrite.value;
  const { value, error, loading } = usePoll<WholeRetained>(async (signal) => (admin ? api.retainedMessage(row.topic, { signal }) : row), 0, [row.topic, admin]);
  return (
    <Dialog title={row.topic} onClose={onClose} wide>
      <Failure error={error} />
      {loading ? <Skeleton /> : null}
      {value ? (
        <>
          <Facts
            items={[
              [t("retained.from"), value.from_clientid],
              [t("time"), <When at={value.publish_at} />],
              ["QoS", value.qos],
              [t("expires"), value.expiry_at ? <When at={value.expiry_at} /> : t("never")],
              [t("retained.size"), showBytes(value.payload_bytes)],
              ...facts(value.properties),
            ]}
          />
          {value.payload === undefined ? <p class="soft">{t("payload.admins")}</p> : <Content topic={row.topic} base64={value.payload} size={value.payload_bytes} />}
        </>
      ) : null}
    </Dialog>
  );
}

/** The MQTT 5 properties, under the names that the specification gives them. */
function facts(all: MessageProperties | undefined) {
  if (!all) return [];
  const named = [
    ["Content Type", all.content_type],
    ["Payload Format Indicator", all.payload_format_indicator],
    ["Response Topic", all.response_topic],
    ["Correlation Data", all.correlation_data && readable(all.correlation_data, 0).text],
    ["User Properties", all.user_properties.length > 0 ? all.user_properties.map(({ name, value }) => <p>{`${name} = ${value}`}</p>) : undefined],
  ] as const;
  return named.filter(([, value]) => value !== undefined);
}

function Content({ topic, base64, size }: { topic: string; base64: string; size: number }) {
  const forms = useMemo(() => formsOf(base64), [base64]);
  const [chosen, choose] = useState<PayloadForm>();
  const form = chosen && forms[chosen] ? chosen : forms.best;
  const options = [
    { value: "json", text: "JSON" },
    { value: "text", text: t("payload.text") },
    { value: "hex", text: t("payload.as_hex") },
  ] as const;
  // The publisher chooses the topic, so it must not decide the file's type.
  const name = `${topic.replace(/[^\p{L}\p{N}-]+/gu, "_").slice(-80)}.${{ json: "json", text: "txt", hex: "bin" }[forms.best]}`;
  return (
    <>
      <div class="tools">
        <Segmented label={t("payload.form")} value={form} options={options.slice(forms.json ? 0 : 1)} onChange={choose} />
        <Button icon="download" onClick={() => saveFile(name, new Blob([bytesOf(base64)]))}>
          {t("download")}
        </Button>
      </div>
      <pre class="payload" tabIndex={0}>
        {forms[form]}
      </pre>
      {forms.shown < size ? <p class="hint">{t("payload.cut", { shown: showBytes(forms.shown), all: showBytes(size) })}</p> : null}
    </>
  );
}
