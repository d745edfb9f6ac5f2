/** The page of banned clients. */
import { useEffect, useState } from "preact/hooks";
import { limits, type Ban } from "../../api/limits";
import type { Client } from "../../api/types";
import { t, word } from "../../i18n";
import { toast } from "../../state/toasts";
import { DeleteButton } from "../../ui/attempt";
import { Cut, When } from "../../ui/blocks";
import { Button } from "../../ui/controls";
import { FormDialog, optionsOf, type Spec } from "../../ui/form";
import { chosen, spacesField } from "../../ui/padding";
import { usePages, type Column, type Paged } from "../../ui/virtual";
import { ListPage, useListSearch } from "../list-page";
import { CopiedMark } from "./copied";

const KINDS = ["clientid", "username", "peerhost", "clientid_re", "username_re", "peerhost_net"];
/** In seconds. */
const DURATIONS = ["3600", "86400", "604800", "infinity"];

export function BanButton({ client, done }: { client?: Client; done: () => void }) {
  const [open, setOpen] = useState(false);
  // For a given client, each kind of ban has a field of its own, so that none inherits the value of another.
  const fieldOf = (kind = "") => (client && kind !== "clientid" ? kind : "who");
  const known: Record<string, string | undefined> = { who: client?.clientid, username: client?.username ?? undefined, peerhost: client?.ip_address };
  const values = [...new Set(KINDS.map(fieldOf))].map((name): Spec<string> => ({ name, label: "bans.who", initial: known[name], required: true, when: (all) => fieldOf(all["as"]) === name }));
  return (
    <>
      <Button kind={client ? "plain" : "primary"} writes onClick={() => setOpen(true)}>
        {t("bans.add")}
      </Button>
      {open ? (
        <FormDialog
          title={t("bans.add.title")}
          submit={t("save")}
          onClose={() => setOpen(false)}
          fields={[
            { name: "as", label: "bans.as", options: optionsOf("ban", KINDS) },
            ...values,
            spacesField((all) => [all[fieldOf(all["as"])]], known["who"], known["username"]),
            { name: "seconds", label: "bans.for", options: optionsOf("ban", DURATIONS) },
            { name: "reason", label: "bans.reason" },
          ]}
          onSubmit={async ({ as = "", reason = "", seconds, spaces = "", ...all }) => {
            await limits.addBan({ as, reason, who: chosen(all[fieldOf(as)] ?? "", spaces), until: seconds === "infinity" ? seconds : Math.round(Date.now() / 1000) + Number(seconds) });
            toast("good", t("bans.done"));
            done();
          }}
        />
      ) : null}
    </>
  );
}

/** Reloads the list when its first ban expires. The server's clock decides, so this asks at least once a minute until then. */
function useExpiry(rows: Paged<Ban>): void {
  let first: Ban | undefined;
  for (let index = 0; index < rows.known; index += 1) {
    const ban = rows.at(index);
    // These times sort as text, and before "infinity".
    if (ban && ban.until < (first?.until ?? "infinity")) first = ban;
  }
  useEffect(() => {
    if (!first) return undefined;
    const timer = setTimeout(rows.refresh, Math.min(Math.max(Date.parse(first.until) - Date.now(), 1000), 60_000));
    return () => clearTimeout(timer);
  }, [first]);
}

export function Bans() {
  const search = useListSearch();
  const rows = usePages(({ limit, cursor }, signal) => limits.bans({ limit, cursor, like_who: search.settled }, { signal }), search.settled);
  useExpiry(rows);
  const actions = (ban: Ban) =>
    ban.copied_from ? <CopiedMark source={ban.copied_from} /> : <DeleteButton name={ban.who} question="bans.delete" remove={() => limits.deleteBan(ban)} done={rows.refresh} />;
  const columns: Column<Ban>[] = [
    { name: "id", title: t("bans.who"), cell: (ban) => <Cut mono text={ban.who} /> },
    { name: "kind", title: t("bans.as"), cell: (ban) => <Cut text={word("ban", ban.as)} /> },
    { name: "reason", title: t("bans.reason"), cell: (ban) => <Cut text={ban.reason ? `${ban.reason} (${ban.by})` : ban.by} /> },
    { name: "until", title: t("expires"), cell: (ban) => (ban.until === "infinity" ? t("never") : <When at={ban.until} />) },
    { name: "actions", title: t("links.actions"), cell: actions },
  ];
  return (
    <ListPage
      title={t("menu.bans")}
      lead={t("bans.lead")}
      class="bans"
      actions={<BanButton done={rows.refresh} />}
      search={search}
      searchLabel={t("bans.search")}
      none={t("bans.none")}
      counted="count.bans"
      rows={rows}
      columns={columns}
      rowKey={(ban) => `${ban.as}/${ban.who}`}
      phoneRowHeight={104}
    />
  );
}
