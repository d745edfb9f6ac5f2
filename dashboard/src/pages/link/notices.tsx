/** The notices above a link's statistics: why it is not running, and what to do next. */
import { useState } from "preact/hooks";
import type { Link, Reason } from "../../api/types";
import { isKey, t } from "../../i18n";
import { advisedRule, counterpart, ownAddress } from "../../model/counterpart";
import { linkReason, reasonTone } from "../../model/status";
import { about, cluster } from "../../state/cluster";
import { Notice, ReasonNotice } from "../../ui/blocks";
import { Button, CopyButton } from "../../ui/controls";
import { PendingEdit } from "../sites/approval";
import { bindLink } from "./actions";

interface Props {
  link: Link;
  local: string;
  onChanged: () => void;
}

export function Notices(props: Props) {
  const { link, local } = props;
  const reason = linkReason(link);
  return (
    <>
      {reason?.code === "unknown_cluster" ? (
        <Notice tone="warn">
          <p class="reason">{t("half.next", { name: link.name })}</p>
          <OtherHalf link={link} />
        </Notice>
      ) : reason ? (
        <ReasonNotice reason={reason} tone={reasonTone(reason.code)} link={link} local={local} who={whose(link, reason)} />
      ) : null}
      {(link.warnings ?? []).map((warning) => (warning.code === reason?.code ? null : <Warning key={warning.code} warning={warning} {...props} />))}
    </>
  );
}

/** The names of the nodes that report this reason; empty if all reachable nodes do. */
function whose(link: Link, reason: Reason): string {
  const rows = (link.node_status ?? []).filter((row) => row.reason?.code !== "node_unreachable");
  const named = rows.filter((row) => row.reason?.code === reason.code);
  return named.length < rows.length ? named.map((row) => row.node).join(", ") : "";
}

/** Shows the settings of the remote's matching link, for "Paste settings" on the remote cluster. */
export function OtherHalf({ link }: { link: Link }) {
  const server = ownAddress(about.value?.listeners ?? {}, link.ssl?.enable === true, location.hostname, cluster.value?.mqtt_addresses);
  const json = JSON.stringify(counterpart(link, cluster.value?.name ?? "", server));
  return (
    <>
      <p class="advice">{t("counterpart.hint", { name: link.name })}</p>
      <div class="paste">
        <pre>{json}</pre>
        <CopyButton text={json} label={t("counterpart.copy")} />
      </div>
    </>
  );
}

function Warning({ warning, link, local, onChanged }: Props & { warning: Reason }) {
  const [busy, setBusy] = useState(false);
  if (warning.code === "edit_needs_approval" && link.pending_edit) return <PendingEdit name={link.name} asked={link.pending_edit} onChanged={onChanged} />;
  const rule = warning.code === "peer_not_bound" ? advisedRule(warning.advice) : undefined;
  const label = `bind.${rule?.field}`;
  // Leaving retained messages unsynced is the default, and often intended.
  const tone = warning.code === "retained_not_synced" ? "off" : "warn";
  if (!rule || !isKey(label)) return <ReasonNotice reason={warning} tone={tone} link={link} local={local} />;
  const bind = async () => {
    setBusy(true);
    if (await bindLink(link.name, rule.field, rule.value)) onChanged();
    setBusy(false);
  };
  return (
    <Notice tone="warn">
      <div class="with-action">
        <p>{t("bind.why", { name: link.name })}</p>
        <Button small writes busy={busy} onClick={() => void bind()}>
          {t(label, rule)}
        </Button>
      </div>
    </Notice>
  );
}
