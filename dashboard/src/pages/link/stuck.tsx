/** The messages that a link's remote does not accept, with buttons to retry or discard them. */
import { useState } from "preact/hooks";
import { api } from "../../api/endpoints";
import type { StuckMessages } from "../../api/types";
import { t } from "../../i18n";
import { describe } from "../../i18n/reasons";
import { showCount } from "../../model/units";
import { usePoll } from "../../state/poll";
import { mayWrite } from "../../state/session";
import { attempt } from "../../ui/attempt";
import { Card, Cut, When } from "../../ui/blocks";
import { Button } from "../../ui/controls";
import { confirm } from "../../ui/dialog";
import { Table } from "../../ui/table";

const EVERY_MS = 3000;

export function Stuck({ name, paused }: { name: string; paused: boolean }) {
  const [wanted, setWanted] = useState(false);
  const payloads = wanted && mayWrite.value;
  // Each read of payloads is audited, so they are not polled.
  const stuck = usePoll((signal) => api.stuck(name, payloads, { signal }), payloads ? 0 : EVERY_MS, ["stuck", name, payloads]);
  const { data, total = 0 } = stuck.value ?? {};
  if (data?.length === 0 && !payloads) return null;
  const discard = async (row: StuckMessages) => {
    const question = t("stuck.discard.text", { count: row.messages, client: row.clientid });
    if (!(await confirm(t("stuck.title"), question, t("stuck.discard"), true))) return;
    await attempt(() => api.discardStuck(name, row), t("stuck.discarded"));
    stuck.refresh();
  };
  const retry = paused ? null : (
    <Button small writes onClick={() => void attempt(() => api.pauseLink(name, false), t("stuck.retried"))}>
      {t("stuck.retry")}
    </Button>
  );
  const reveal = mayWrite.value ? (
    <Button small icon="eye" onClick={() => setWanted(!wanted)}>
      {t(wanted ? "waiting.payloads.hide" : "waiting.payloads")}
    </Button>
  ) : null;
  return (
    <Card title={t("stuck.title")} actions={[reveal, retry]} {...(data && total > data.length ? { note: t("stuck.more", { shown: data.length, total }) } : {})}>
      <Table
        label={t("stuck.title")}
        rows={data}
        source={stuck}
        none={t("waiting.none")}
        columns={[
          [t("stuck.publisher"), (row) => <Cut text={row.clientid} mono />],
          [
            t("stuck.oldest"),
            (row) => (
              <>
                <Cut text={row.topic} mono />
                <p class="cell-note">{row.payload.slice(0, 120)}</p>
              </>
            ),
          ],
          [t("stuck.count"), (row) => showCount(row.messages)],
          [
            t("stuck.cause"),
            (row) => {
              const { sentence } = describe({ code: row.reason, message: row.message });
              return (
                <>
                  {sentence}
                  <p class="cell-note">
                    {row.node} · <When at={row.since} />
                  </p>
                </>
              );
            },
          ],
          [
            t("stuck.action"),
            (row) => (
              <Button small writes onClick={() => void discard(row)}>
                {t("stuck.discard")}
              </Button>
            ),
          ],
        ]}
      />
    </Card>
  );
}
