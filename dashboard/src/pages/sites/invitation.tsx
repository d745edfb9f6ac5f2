/** Dialogs to invite a site or a cluster, show the token once, and accept it on the other side. */
import { useState } from "preact/hooks";
import { sites, type Issued, type IssuedForCluster, type Site } from "../../api/sites";
import { t } from "../../i18n";
import { isPrefix } from "../../model/link-form";
import { go, guardLeaving, linkHref } from "../../router";
import { Facts, When } from "../../ui/blocks";
import { Button, CopyButton } from "../../ui/controls";
import { Dialog } from "../../ui/dialog";
import { EditDialog } from "../../ui/editing";
import { FormDialog } from "../../ui/form";
import type { Children } from "../../ui/icons";
import { TokenFacts } from "./approval";
import { changeableFields, changeableOf, daysField, flag, lines, trustFields, trustOf } from "./fields";

export function InviteDialog({ former: opened, onIssued, onClose }: { former?: Site; onIssued: (issued: Issued) => void; onClose: () => void }) {
  const further = (former: Site | undefined, direction: "from_site" | "to_site") => former?.ceiling?.[direction].filter((filter) => !former[direction].includes(filter)).join("\n");
  return (
    <EditDialog
      title={t(opened ? "sites.replace" : "sites.invite")}
      lead={t(opened ? "sites.replace.text" : "sites.invite.text")}
      submit={t("sites.issue")}
      wide
      onClose={onClose}
      stored={{ former: opened, revision: opened?.revision ?? 0 }}
      read={() => sites.one(opened?.name ?? "").then((former) => ({ former, revision: former.revision }))}
      fields={({ former }) => [
        { name: "name", label: "sites.name", initial: former?.name, locked: !!former, required: true, check: (name) => (/^[a-z\d][\w.-]{0,63}$/i.test(name) ? undefined : "sites.name.bad") },
        { name: "prefix", label: "sites.prefix", hint: "sites.prefix.hint", initial: former?.prefix, check: (prefix) => (isPrefix(prefix) ? undefined : "form.prefix.bad") },
        ...changeableFields(former),
        { name: "ceiling_from", label: "ceiling.from", hint: "ceiling.hint", kind: "lines", initial: further(former, "from_site") },
        { name: "ceiling_to", label: "ceiling.to", hint: "ceiling.hint", kind: "lines", initial: further(former, "to_site") },
        { name: "server", label: "sites.server", hint: "sites.server.hint", initial: former?.server },
        ...trustFields(former ? ["same"] : []),
        { name: "retained", label: "form.retained", ...flag(former?.sync_retained) },
        { name: "on_demand", label: "sites.on_demand", ...flag(former?.on_demand) },
        { name: "state_topic", label: "form.state_topic", hint: "form.state_topic.hint", initial: former?.state_topic },
        daysField(),
      ]}
      save={async (values, { former }) => {
        const { name, prefix, server, retained, on_demand, state_topic, days } = values;
        const terms = { prefix, server: server.trim() || undefined, sync_retained: retained === "true", on_demand: on_demand === "true", state_topic: state_topic.trim() };
        const ceiling = { from_site: lines(values.ceiling_from), to_site: lines(values.ceiling_to) };
        onIssued(await sites.invite({ name, ...terms, ceiling, ...changeableOf(values), ...trustOf(values), valid_s: Number(days) * 86_400, replace: !!former }, former));
      }}
    />
  );
}

export function TokenDialog({ token, site, onClose }: Issued & { onClose: () => void }) {
  const trust = site.ca_fingerprints.length > 0 ? ([t("sites.fingerprint"), site.ca_fingerprints.join(" ")] as const) : ([t("sites.trust"), t(site.tls ? "choice.trust.system" : "choice.trust.plaintext")] as const);
  return <Command name={site.name} token={token} until={site.expires_at} facts={[[t("sites.server"), site.server.replaceAll(",", ", ")], trust]} onClose={onClose} />;
}

export function Command({ name, token, until, facts = [], onClose }: { name: string; token: string; until: string | undefined; facts?: (readonly [string, Children])[]; onClose: () => void }) {
  const command = `spanmq link accept ${token}`;
  return (
    <Dialog title={name} onClose={onClose} wide sticky actions={<Button kind="primary" onClick={onClose}>{t("done")}</Button>}>
      <p class="lead">{t("sites.token.text", { name })}</p>
      <div class="paste token">
        <pre tabIndex={0}>{command}</pre>
        <CopyButton text={command} />
      </div>
      <Facts items={[[t("sites.before"), <When at={until} />], ...facts]} />
    </Dialog>
  );
}

/** A button that invites another cluster to a cluster link, and then shows the token. */
export function InviteCluster({ done }: { done: () => void }) {
  const [inviting, setInviting] = useState(false);
  const [issued, setIssued] = useState<IssuedForCluster & { name: string }>();
  const onIssued = (made: typeof issued) => {
    setIssued(made);
    done();
  };
  return (
    <>
      <Button icon="link" writes onClick={() => setInviting(true)}>
        {t("invite")}
      </Button>
      {inviting ? <InviteClusterDialog onIssued={onIssued} onClose={() => setInviting(false)} /> : null}
      {issued ? <Command name={issued.name} token={issued.token} until={issued.expires_at} onClose={() => setIssued(undefined)} /> : null}
    </>
  );
}

function InviteClusterDialog({ onIssued, onClose }: { onIssued: (issued: IssuedForCluster & { name: string }) => void; onClose: () => void }) {
  return (
    <FormDialog
      title={t("invite")}
      lead={t("invite.text")}
      submit={t("sites.issue")}
      wide
      onClose={onClose}
      fields={[
        { name: "name", label: "invite.name", hint: "invite.name.hint", required: true },
        { name: "server", label: "invite.server", hint: "invite.server.hint" },
        { name: "topics", label: "invite.topics", kind: "lines", check: (text, all) => ((text + all["topics_back"]).trim() ? undefined : "sites.topics.none") },
        { name: "topics_back", label: "invite.topics_back", kind: "lines" },
        { name: "retained", label: "form.retained", ...flag(false) },
        { name: "allow_trace", label: "form.allow_trace", ...flag(false) },
        ...trustFields(),
        daysField(),
        { name: "replace", label: "invite.replace", hint: "invite.replace.hint", ...flag(false) },
      ]}
      onSubmit={async (values) => {
        const { name, server, topics, topics_back, retained, allow_trace, days } = values;
        const terms = { topics: lines(topics), topics_back: lines(topics_back), sync_retained: retained === "true", allow_trace: allow_trace === "true", replace: values.replace === "true" };
        onIssued({ name, ...(await sites.inviteCluster({ name, ...terms, server: server.trim() || undefined, ...trustOf(values), valid_s: Number(days) * 86_400 })) });
      }}
    />
  );
}

export function AcceptDialog({ onClose }: { onClose: () => void }) {
  return (
    <FormDialog
      title={t("accept")}
      submit={t("accept.submit")}
      onClose={onClose}
      fields={[
        { name: "token", label: "accept.token", hint: "accept.token.hint", kind: "area", required: true, check: (text) => (text.includes("spanmq-link-") ? undefined : "accept.token.bad") },
        { name: "name", label: "form.name.mqtt", hint: "accept.name.hint" },
        { name: "server", label: "invite.server", hint: "accept.server.hint" },
      ]}
      summary={({ token }) => <TokenFacts token={token} />}
      onSubmit={async ({ token, name, server }) => {
        const link = await sites.accept({ token: token.slice(token.indexOf("spanmq-link-")), name: name.trim() || undefined, server: server.trim() || undefined });
        guardLeaving(undefined);
        go(linkHref(link.name));
      }}
    />
  );
}
