/** The invitations of other clusters that have not become links yet. */
import { useState } from "preact/hooks";
import { invitations, type ClusterInvitation } from "../../api/invitations";
import type { IssuedForCluster } from "../../api/sites";
import type { Page } from "../../api/types";
import { t } from "../../i18n";
import type { Polled } from "../../state/poll";
import { attempt } from "../../ui/attempt";
import { Card, When } from "../../ui/blocks";
import { Button, Tag } from "../../ui/controls";
import { confirm } from "../../ui/dialog";
import { EditDialog } from "../../ui/editing";
import { Table } from "../../ui/table";
import { daysField } from "./fields";
import { Command } from "./invitation";

export function Invited({ polled }: { polled: Polled<Page<ClusterInvitation>> }) {
  const [renewing, setRenewing] = useState<ClusterInvitation>();
  const [issued, setIssued] = useState<IssuedForCluster & { name: string }>();
  const rows = polled.value?.data.filter((one) => one.status !== "accepted");
  const withdraw = async (one: ClusterInvitation) => {
    if (!(await confirm(t("invited.withdraw"), t("invited.withdraw.text", { name: one.name }), t("invited.withdraw"), true))) return;
    await attempt(() => invitations.withdraw(one), t("toast.deleted"));
    polled.refresh();
  };
  const actions = (one: ClusterInvitation) => (
    <div class="row-actions">
      <Button small kind="quiet" writes label={`${t("sites.replace")} ${one.name}`} onClick={() => setRenewing(one)}>
        {t("sites.replace")}
      </Button>
      <Button small kind="quiet" writes label={`${t("invited.withdraw")} ${one.name}`} onClick={() => void withdraw(one)}>
        {t("invited.withdraw")}
      </Button>
    </div>
  );
  return (
    <>
      {rows?.length ? (
        <Card title={t("invited")} class="invited">
          <Table
            label={t("invited")}
            rows={rows}
            source={polled}
            columns={[
              [t("form.name"), (one) => one.name],
              [t("status"), (one) => <Tag tone={one.status === "invited" ? "busy" : "off"}>{t(`state.site.${one.status as "invited"}`)}</Tag>],
              [t("sites.before"), (one) => <When at={one.expires_at} />],
              [t("accept.receives"), (one) => one.topics.join(" ") || "–"],
              [t("accept.sends"), (one) => one.topics_back.join(" ") || "–"],
              [t("links.actions"), actions],
            ]}
          />
        </Card>
      ) : null}
      {renewing ? (
        <EditDialog
          title={`${t("sites.replace")}: ${renewing.name}`}
          lead={t("invited.renew.text")}
          submit={t("sites.issue")}
          stored={renewing}
          // A withdrawn invitation gives 404 at the next attempt.
          read={async () => (await invitations.list({})).data.find((one) => one.name === renewing.name) ?? { ...renewing, revision: 0 }}
          fields={() => [daysField()]}
          onClose={() => setRenewing(undefined)}
          save={async ({ days }, base) => setIssued({ name: base.name, ...(await invitations.renew(base, Number(days) * 86_400).finally(polled.refresh)) })}
        />
      ) : null}
      {issued ? <Command name={issued.name} token={issued.token} until={issued.expires_at} onClose={() => setIssued(undefined)} /> : null}
    </>
  );
}
