/** The audit log page. It refreshes only on demand, so that rows do not move while they are being read. */
import { access, type AuditEntry } from "../../api/access";
import { t } from "../../i18n";
import { usePoll } from "../../state/poll";
import { Card, PageHead, When } from "../../ui/blocks";
import { Button, Choice, Tag } from "../../ui/controls";
import { Search } from "../../ui/search";
import { Table } from "../../ui/table";
import { useParam } from "../list-page";

const failed = (entry: AuditEntry) => entry.http_status_code >= 400;
const request = (entry: AuditEntry) => `${entry.http_method} ${entry.operation.replace("/api/v5", "")}`;

function Request({ entry }: { entry: AuditEntry }) {
  if (entry.body === undefined) return <code>{request(entry)}</code>;
  return (
    <details key={entry.created_at}>
      <summary>
        <code>{request(entry)}</code>
      </summary>
      <pre class="code">{JSON.stringify(entry.body, null, 2)}</pre>
    </details>
  );
}

export function Audit() {
  const [search, setSearch] = useParam("search");
  const [result, setResult] = useParam("result");
  const reads = { reads: true, changes: false }[result];
  const polled = usePoll((signal) => access.audit(reads, { signal }), 0, ["audit", reads]);
  const found = (entry: AuditEntry) => [entry.source, entry.source_ip, request(entry), JSON.stringify(entry.body)].join("\n").toLowerCase().includes(search.trim().toLowerCase());
  const rows = polled.value?.filter((entry) => found(entry) && (result !== "failed" || failed(entry)));
  const results = [
    { value: "", text: t("audit.all") },
    { value: "changes", text: t("audit.changes") },
    { value: "reads", text: t("audit.reads") },
    { value: "failed", text: t("stats.failed") },
  ];
  return (
    <>
      <PageHead title={t("menu.audit")} lead={t("audit.lead")}>
        <Button icon="refresh" onClick={polled.refresh}>
          {t("stats.refresh")}
        </Button>
      </PageHead>
      <div class="tools">
        <Choice label={t("audit.result")} value={result} options={results} onChange={setResult} />
        <Search value={search} onInput={setSearch} label={t("audit.search")} />
      </div>
      <Card>
        <Table
          label={t("menu.audit")}
          rows={rows}
          source={polled}
          none={t("audit.none")}
          columns={[
            [t("time"), (entry) => [<When at={entry.created_at} />, <p class="hint">{entry.node}</p>]],
            [t("audit.who"), (entry) => [entry.source || t("role.unknown"), <p class="hint">{entry.source_ip}</p>]],
            [t("audit.request"), (entry) => <Request entry={entry} />],
            [t("audit.result"), (entry) => <Tag tone={failed(entry) ? "bad" : "good"}>{failed(entry) ? `${t("stats.failed")} · ${entry.http_status_code}` : t("stats.success")}</Tag>],
          ]}
        />
      </Card>
    </>
  );
}
