/** The list of links (U-2), with each link's settings, status and Enable switch. */
import { useState } from "preact/hooks";
import { api } from "../api/endpoints";
import { invitations } from "../api/invitations";
import type { Link } from "../api/types";
import { t, word } from "../i18n";
import { describe } from "../i18n/reasons";
import { arrange, NOT_RUNNING, SORTS, WORST_FIRST } from "../model/link-list";
import { linkReason, linkWord, nodeWord, partialOf, toneOf } from "../model/status";
import { showCount } from "../model/units";
import { linkHref, go } from "../router";
import { at } from "../root";
import { usePoll } from "../state/poll";
import { mayWrite } from "../state/session";
import { Cut, Empty, Failure, PageHead } from "../ui/blocks";
import { Button, Choice, Skeleton, Switch, Tag } from "../ui/controls";
import { listRows, VirtualTable, type Column } from "../ui/virtual";
import { Search } from "../ui/search";
import { optionsOf } from "../ui/form";
import { useParam } from "./list-page";
import { removeLink, switchLink } from "./link/actions";
import { AcceptDialog, InviteCluster } from "./sites/invitation";
import { Invited } from "./sites/invited";

export function LinkList() {
  const [search, setSearch] = useParam("search");
  const [state, setState] = useParam("state");
  const [sort, setSort] = useParam("sort");
  const [busy, setBusy] = useState("");
  const [accepting, setAccepting] = useState(false);
  const polled = usePoll((signal) => api.links({ signal }), 5000, ["links"], ["links"]);
  const invited = usePoll((signal) => invitations.list({ signal }), 5000, ["invitations"]);
  const all = polled.value ?? [];
  const shown = arrange(all, { search, state, sort });
  const states = [{ value: "", text: t("links.all") }, ...optionsOf("state", [NOT_RUNNING, ...WORST_FIRST])];

  const act = async (link: Link, action: () => Promise<boolean>) => {
    setBusy(link.name);
    if (await action()) polled.refresh();
    setBusy("");
  };

  const columns: Column<Link>[] = [
    { name: "name", title: t("links.name"), cell: (link) => <Cut text={link.name} href={linkHref(link.name)} /> },
    { name: "server", title: t("form.server"), cell: (link) => <span class="mono cut" title={link.server}>{link.server}</span> },
    { name: "topics", title: t("form.topics"), cell: (link) => <Topics {...link} /> },
    { name: "status", title: t("status"), cell: (link) => <Status link={link} /> },
    { name: "routes", title: t("links.routes"), end: true, cell: (link) => count(link.routes) },
    {
      name: "enable",
      title: t("links.enable"),
      cell: (link) => (
        <Switch
          on={link.enable}
          label={t("links.enable.of", { name: link.name })}
          writes
          busy={busy === link.name}
          onChange={(on) => void act(link, () => switchLink(link, on))}
        />
      ),
    },
    {
      name: "actions",
      title: t("links.actions"),
      cell: (link) => (
        <>
          <Button small kind="quiet" label={t("links.settings.of", { name: link.name })} onClick={() => go(linkHref(link.name, "settings"))}>
            {t("links.settings")}
          </Button>
          <Button small kind="quiet" writes label={t("links.delete.of", { name: link.name })} onClick={() => void act(link, () => removeLink(link))}>
            {t("delete")}
          </Button>
        </>
      ),
    },
  ];

  return (
    <>
      <PageHead title={t("menu.links")} lead={t("links.lead")}>
        <InviteCluster done={invited.refresh} />
        <Button icon="site" writes onClick={() => setAccepting(true)}>
          {t("accept")}
        </Button>
        <Button kind="primary" icon="plus" writes onClick={() => go(at("/cluster-linking/create"))}>
          {t("links.create")}
        </Button>
      </PageHead>
      {accepting ? <AcceptDialog onClose={() => setAccepting(false)} /> : null}
      <Failure error={polled.error} retry={polled.refresh} />
      <Invited polled={invited} />
      {polled.loading && !polled.value ? <Skeleton /> : null}
      {polled.value && all.length === 0 ? (
        <Empty title={t("links.empty")}>
          <p>{t("links.empty.both")}</p>
          <Button kind="primary" icon="plus" writes onClick={() => go(at("/cluster-linking/create"))}>
            {t("links.create")}
          </Button>
        </Empty>
      ) : null}
      {all.length > 0 ? (
        <>
          {all.length > 1 || search || state ? (
            <div class="tools">
              <Choice label={t("status")} value={state} options={states} onChange={setState} />
              <Choice label={t("sort")} value={sort || "name"} options={optionsOf("sort", SORTS)} onChange={setSort} />
              <Search value={search} onInput={setSearch} label={t("links.search")} />
              <span class="soft" role="status">{t("count.of", { shown: shown.length, all: all.length })}</span>
            </div>
          ) : null}
          {shown.length === 0 ? (
            <Empty title={t("search.none")} />
          ) : (
            <VirtualTable label={t("menu.links")} class="links" rows={listRows(shown)} columns={columns} rowKey={(link) => link.name} rowHeight={54} phoneRowHeight={172} />
          )}
        </>
      ) : null}
      {mayWrite.value ? null : <p class="soft">{t("denied")}</p>}
    </>
  );
}

const count = (value: number | undefined) =>
  value === undefined ? "–" : <span title={String(value)}>{showCount(value)}</span>;

function Topics({ topics, send = [] }: Link) {
  if (topics.length === 0) return <span class="soft cut" title={send.join("\n")}>{[t("state.send_only"), ...send].join(" · ")}</span>;
  return (
    <span class="chips" title={topics.join("\n")}>
      {topics.slice(0, 2).map((topic) => (
        <span class="chip" key={topic}>
          {topic}
        </span>
      ))}
      {topics.length > 2 ? <span class="chip more">+{topics.length - 2}</span> : null}
    </span>
  );
}

function Status({ link }: { link: Link }) {
  const state = linkWord(link);
  const nodes = (link.node_status ?? []).map((node) => {
    const why = node.reason ? ` – ${describe(node.reason, link).sentence}` : "";
    return `${node.node}: ${word("state", nodeWord(node, link.enable, link.paused))}${why}`;
  });
  const partial = partialOf(link);
  const why = link.enable ? linkReason(link) : undefined;
  const reason = why ? describe(why, link).sentence : partial ? t("partial.nodes", partial) : "";
  return (
    <span class="stack">
      <Tag tone={toneOf(state)} tip={nodes.join("\n")}>
        {word("state", state)}
        {link.paused && link.enable && state !== "paused" ? ` · ${t("state.paused")}` : ""}
      </Tag>
      {reason ? (
        <span class="soft cut" title={reason}>
          {reason}
        </span>
      ) : null}
    </span>
  );
}
