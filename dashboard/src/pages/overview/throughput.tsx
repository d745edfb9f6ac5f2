/** Messages per second and clients of the whole cluster, over time. */
import { t } from "../../i18n";
import { showCount, showRate } from "../../model/units";
import { Card, Failure } from "../../ui/blocks";
import { Curves, useHistory } from "../history";
import { NodeChoice } from "../link/over-time";
import { useParam } from "../list-page";

export function Throughput() {
  const [node, setNode] = useParam("node");
  const { value, error, refresh, range, gaps } = useHistory({ node });
  const rates = [
    { name: "published", color: "published", text: t("throughput.published") },
    { name: "sent", color: "out", text: t("throughput.out") },
    { name: "received", color: "in", text: t("throughput.in") },
  ];
  return (
    <Card title={t("throughput.title")} class="span2" actions={[gaps || node ? <NodeChoice value={node} onChange={setNode} /> : null, range]}>
      <Failure error={error} retry={refresh} />
      {gaps}
      <div class="over-time uneven" hidden={!value && !!error}>
        <Curves title={t("history.rates")} history={value} lines={rates} show={showRate} least={1} />
        <Curves title={t("menu.clients")} history={value} lines={[{ name: "clients", color: "out", text: t("clients.online") }]} show={showCount} least={4} />
      </div>
    </Card>
  );
}
