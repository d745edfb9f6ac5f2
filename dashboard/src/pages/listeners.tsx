/** The MQTT listeners of all nodes, with their rate limits and revocation lists. */
import { limits, type NodeListener } from "../api/limits";
import { t } from "../i18n";
import { showCount } from "../model/units";
import { usePoll } from "../state/poll";
import { Card, PageHead } from "../ui/blocks";
import { Table } from "../ui/table";

function rates(row: NodeListener) {
  const all = Object.entries(row.limits);
  return all.length === 0 ? "–" : all.map(([key, rate]) => <p key={key}><code>{`${key} = ${rate}`}</code></p>);
}

export function Listeners() {
  const polled = usePoll((signal) => limits.listeners({ signal }), 5000, ["listeners"]);
  return (
    <>
      <PageHead title={t("menu.listeners")} lead={t("listeners.lead")} />
      <Card>
        <Table
          label={t("menu.listeners")}
          rows={polled.value?.flatMap(({ id, node_status }) => node_status.map((row) => ({ id, ...row })))}
          source={polled}
          none={t("listeners.none")}
          columns={[
            [t("client.listener"), (row) => [row.id, <p class="hint">{row.bind}</p>]],
            [t("node"), (row) => row.node],
            [t("listeners.connections"), (row) => showCount(row.status.current_connections)],
            [t("listeners.limits"), rates],
            [t("listeners.revoked"), (row) => row.revoked_certificates ?? t("listeners.unchecked")],
          ]}
        />
      </Card>
    </>
  );
}
