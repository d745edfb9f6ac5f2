/** Dialogs to issue an invitation at the hub, show its token once, and accept it at the site. */
import { sites, type Issued, type Site } from "../../api/sites";
import { t } from "../../i18n";
import { isPrefix } from "../../model/link-form";
import { go, guardLeaving, linkHref } from "../../router";
import { Facts, When } from "../../ui/blocks";
import { Button, CopyButton } from "../../ui/controls";
import { Dialog } from "../../ui/dialog";
import { FormDialog, optionsOf } from "../../ui/form";

const lines = (text: string) => text.split("\n").map((line) => line.trim()).filter(Boolean);

export function InviteDialog({ former, onIssued, onClose }: { former?: Site; onIssued: (issued: Issued) => void; onClose: () => void }) {
  return (
    <FormDialog
      title={t(former ? "sites.replace" : "sites.invite")}
      lead={t(former ? "sites.replace.text" : "sites.invite.text")}
      submit={t("sites.issue")}
      wide
      onClose={onClose}
      fields={[
        { name: "name", label: "sites.name", initial: former?.name, locked: !!former, required: true, check: (name) => (/^[a-z\d][\w.-]{0,63}$/i.test(name) ? undefined : "sites.name.bad") },
        { name: "prefix", label: "sites.prefix", hint: "sites.prefix.hint", initial: former?.prefix, check: (prefix) => (isPrefix(prefix) ? undefined : "form.prefix.bad") },
        { name: "from_site", label: "sites.from", kind: "lines", initial: former?.from_site.join("\n"), check: (text, all) => ((text + all["to_site"]).trim() ? undefined : "sites.topics.none") },
        { name: "to_site", label: "sites.to", kind: "lines", initial: former?.to_site.join("\n") },
        { name: "server", label: "sites.server", hint: "sites.server.hint", initial: former?.server },
        { name: "trust", label: "sites.trust", options: optionsOf("choice.trust", [...(former ? ["same"] : []), "listener", "system", "file", "plaintext"]) },
        { name: "cacert", label: "form.cacertfile", kind: "area", required: true, when: (all) => all["trust"] === "file" },
        { name: "retained", label: "form.retained", initial: String(former?.sync_retained ?? false), options: optionsOf("choice", ["false", "true"]) },
        { name: "on_demand", label: "sites.on_demand", initial: String(former?.on_demand ?? false), options: optionsOf("choice", ["false", "true"]) },
        { name: "state_topic", label: "form.state_topic", hint: "form.state_topic.hint", initial: former?.state_topic },
        { name: "days", label: "sites.valid", options: [1, 7, 30, 365].map((days) => ({ value: String(days), text: t("sites.days", { days }) })) },
      ]}
      onSubmit={async ({ name, prefix, from_site, to_site, server, trust, cacert, retained, on_demand, state_topic, days }) => {
        const terms = { prefix, from_site: lines(from_site), to_site: lines(to_site), server: server.trim() || undefined, sync_retained: retained === "true", on_demand: on_demand === "true", state_topic: state_topic.trim() };
        const security = trust === "file" ? { cacert } : trust === "same" ? {} : { trust };
        onIssued(await sites.invite({ name, ...terms, ...security, valid_s: Number(days) * 86_400, replace: !!former }));
      }}
    />
  );
}

export function TokenDialog({ token, site, onClose }: Issued & { onClose: () => void }) {
  const command = `spanmq link accept ${token}`;
  return (
    <Dialog title={site.name} onClose={onClose} wide sticky actions={<Button kind="primary" onClick={onClose}>{t("done")}</Button>}>
      <p class="lead">{t("sites.token.text")}</p>
      <div class="paste token">
        <pre tabIndex={0}>{command}</pre>
        <CopyButton text={command} />
      </div>
      <Facts
        items={[
          [t("sites.before"), <When at={site.expires_at} />],
          [t("sites.server"), site.server.replaceAll(",", ", ")],
          site.ca_fingerprints.length > 0 ? [t("sites.fingerprint"), site.ca_fingerprints.join(" ")] : [t("sites.trust"), t(site.tls ? "choice.trust.system" : "choice.trust.plaintext")],
        ]}
      />
    </Dialog>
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
      ]}
      onSubmit={async ({ token, name }) => {
        const link = await sites.accept({ token: token.slice(token.indexOf("spanmq-link-")), name: name.trim() || undefined });
        guardLeaving(undefined);
        go(linkHref(link.name));
      }}
    />
  );
}
