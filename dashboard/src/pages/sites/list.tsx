/** The list of this hub's sites, with their connection status, backlogs and reported health. */
import { useState } from "preact/hooks";
import { sites, SITES_MAX, type Issued, type Site } from "../../api/sites";
import { t } from "../../i18n";
import { isAlarmed } from "../../model/health";
import { showBytes, showCount } from "../../model/units";
import { clientHref, queueHref } from "../../router";
import { usePoll } from "../../state/poll";
import { attempt, EditButton } from "../../ui/attempt";
import { Card, Cut, Empty, Failure, PageHead, When } from "../../ui/blocks";
import { Button, Choice, Skeleton, Tag } from "../../ui/controls";
import { confirm } from "../../ui/dialog";
import { optionsOf } from "../../ui/form";
import { Search } from "../../ui/search";
import { Table, type Column } from "../../ui/table";
import { useParam } from "../list-page";
import { SiteDialog } from "./edit";
import { InviteDialog, TokenDialog } from "./invitation";

const TONES = { connected: "good", disconnected: "bad", alarmed: "warn", invited: "busy", expired: "off" } as const;

const stateOf = (site: Site) => (isAlarmed(site) ? "alarmed" : site.status);

/** A site's alarms, drops, pending edit and rotation, and used volume, each on a line of its own. */
function reported({ health, edit_pending, awaits_approval, rotation_pending }: Site) {
  const { dropped = 0, alarms = [], volume_used: used, volume_limit: limit } = health ?? {};
  const lines = [
    ...alarms.map((alarm) => <code>{alarm}</code>),
    dropped > 0 && t("sites.dropped", { count: dropped }),
    awaits_approval.length > 0 ? t("sites.awaits_approval") : edit_pending && t("sites.edit_pending"),
    rotation_pending && t("sites.rotation_pending"),
    used !== undefined && limit !== undefined && t("budget.used", { used: showBytes(used), limit: showBytes(limit) }),
  ].filter(Boolean);
  return lines.length > 0 ? lines.map((line) => <p>{line}</p>) : "–";
}

export function Sites() {
  const [search, setSearch] = useParam("search");
  const [status, setStatus] = useParam("status");
  const [inviting, setInviting] = useState<{ former?: Site }>();
  const [editing, setEditing] = useState<Site>();
  const [issued, setIssued] = useState<Issued>();
  const polled = usePoll((signal) => sites.list({ limit: SITES_MAX }, { signal }), 5000, ["sites"]);
  const all = polled.value?.data ?? [];
  const shown = all.filter((site) => site.name.toLowerCase().includes(search.trim().toLowerCase()) && [site.status, stateOf(site), ""].includes(status));
  const onIssued = (made: Issued) => {
    setIssued(made);
    polled.refresh();
  };
  return (
    <>
      <PageHead title={t("menu.sites")} lead={t("sites.lead")}>
        <Button kind="primary" icon="plus" writes onClick={() => setInviting({})}>
          {t("sites.invite")}
        </Button>
      </PageHead>
      <Failure error={polled.error} retry={polled.refresh} />
      {polled.loading && !polled.value ? <Skeleton /> : null}
      {polled.value && all.length === 0 ? <Empty title={t("sites.none")} doubt={polled.doubt} /> : null}
      {all.length > 0 ? (
        <>
          <div class="tools">
            <Choice label={t("status")} value={status} options={[{ value: "", text: t("links.all") }, ...optionsOf("state.site", Object.keys(TONES))]} onChange={setStatus} />
            <Search value={search} onInput={setSearch} label={t("sites.search")} />
            <span class="soft" role="status">
              {t("sites.count", { connected: all.filter((site) => site.status === "connected").length, all: all.length })}
            </span>
          </div>
          <Card class="sites">
            <Table label={t("menu.sites")} rows={shown} none={t("search.none")} columns={columns(setEditing, (former) => setInviting({ former }), polled.refresh)} />
          </Card>
        </>
      ) : null}
      {inviting ? <InviteDialog {...inviting} onIssued={onIssued} onClose={() => setInviting(undefined)} /> : null}
      {editing ? <SiteDialog site={editing} onSaved={polled.refresh} onClose={() => setEditing(undefined)} /> : null}
      {issued ? <TokenDialog {...issued} onClose={() => setIssued(undefined)} /> : null}
    </>
  );
}

function columns(edit: (site: Site) => void, replace: (site: Site) => void, refresh: () => void): Column<Site>[] {
  const revoke = async (site: Site) => {
    if (!(await confirm(t("sites.revoke"), t("sites.revoke.text", { name: site.name }), t("sites.revoke"), true))) return;
    await attempt(() => sites.revoke(site), t("sites.revoked"));
    refresh();
  };
  const topics = (site: Site) => {
    const { from_site, to_site } = site.in_force ?? site;
    return [...new Set([...from_site, ...to_site])].map((filter) => site.prefix + filter).join(" ");
  };
  const actions = (site: Site) => (
    <div class="row-actions">
      <EditButton name={site.name} onClick={() => edit(site)} />
      <Button small kind="quiet" writes label={`${t("sites.replace")} ${site.name}`} onClick={() => replace(site)}>
        {t("sites.replace")}
      </Button>
      <Button small kind="quiet" writes label={`${t("sites.revoke")} ${site.name}`} onClick={() => void revoke(site)}>
        {t("sites.revoke")}
      </Button>
    </div>
  );
  const name = (site: Site) => (
    <>
      {site.expires_at ? site.name : <a href={clientHref(site.clientid)}>{site.name}</a>}
      <p class="hint">{[site.ip_address, site.health?.version].filter(Boolean).join(" · ")}</p>
      <p class="hint">
        <Cut mono text={topics(site)} />
      </p>
    </>
  );
  const status = (site: Site) => (
    <>
      <Tag tone={TONES[stateOf(site)]}>{t(`state.site.${stateOf(site)}`)}</Tag>
      {site.since ? (
        <p class="hint">
          <When at={site.since} />
        </p>
      ) : null}
    </>
  );
  return [
    [t("sites.name"), name],
    [t("status"), status],
    [t("sites.reported"), reported],
    [t("sites.queued"), (site) => (site.queued > 0 ? <a href={queueHref(site.clientid)}>{showCount(site.queued)}</a> : 0)],
    [t("sites.backlog"), (site) => (site.backlog ? showCount(site.backlog.messages) : "–")],
    [t("links.actions"), actions],
  ];
}
