/** The load of each node, and the table of session homes with their primaries, copies and moves. Hidden if there are no homes. */
import { api } from "../../api/endpoints";
import type { Home, Homes } from "../../api/types";
import { t, word } from "../../i18n";
import type { Tone } from "../../model/status";
import { showCount } from "../../model/units";
import { usePoll } from "../../state/poll";
import { attempt } from "../../ui/attempt";
import { Card, Notice } from "../../ui/blocks";
import { Button, Tag } from "../../ui/controls";
import { Table } from "../../ui/table";

const TONES: Record<string, Tone> = { ok: "good", copying: "busy", degraded: "warn", unavailable: "bad" };
const BALANCING = { uneven: "homes.balancing.uneven", waiting: "homes.balancing.waiting", moving: "homes.balancing.moving" } as const;

export function SessionHomes() {
  const polled = usePoll((signal) => api.homes({ signal }), 2000, ["homes"]);
  if (!polled.value?.homes.length) return null;
  const { homes, copies, nodes, balance, balancing } = polled.value;
  return (
    <Card title={t("homes.title")} note={t(balance ? "homes.note" : "homes.balance_off")} class="span2">
      {balancing.state !== "idle" ? (
        <Notice tone={balancing.state === "uneven" ? "warn" : "busy"}>
          <div class="with-action">
            <p>{t(BALANCING[balancing.state], { moves: balancing.moves.length })}</p>
            {balancing.state === "uneven" ? (
              <Button small writes onClick={() => void attempt(api.rebalance, t("toast.saved")).then(polled.refresh)}>
                {t("homes.rebalance")}
              </Button>
            ) : null}
          </div>
        </Notice>
      ) : null}
      {nodes.length > 1 ? <Load nodes={nodes} /> : null}
      <Table
        label={t("homes.title")}
        rows={homes}
        source={polled}
        columns={[
          [t("homes.home"), (row) => (row.name.includes("/") ? row.name : row.home)],
          [t("homes.sessions"), (row) => showCount(row.sessions)],
          [t("homes.server"), (row) => [row.server || "–", row.moving_to ? <p class="hint">{t("homes.moving_to", { node: row.moving_to })}</p> : null]],
          [t("status"), (row) => [<Tag tone={TONES[row.state] ?? "warn"}>{word("home", row.state)}</Tag>, row.advice ? <p class="hint">{row.advice}</p> : null]],
          [t("homes.in_sync"), (row) => t("count.of", { shown: row.copies.filter((copy) => copy.in_sync).length, all: copies })],
          [t("homes.copies"), (row) => row.copies.map((copy) => <Copy key={copy.node} {...copy} />)],
        ]}
      />
    </Card>
  );
}

function Load({ nodes }: { nodes: Homes["nodes"] }) {
  const most = Math.max(1, ...nodes.map((row) => row.sessions));
  return (
    <Table
      label={t("homes.load")}
      rows={nodes}
      columns={[
        [t("node"), (row) => [row.node, row.probation_s ? <p class="hint">{t("homes.probation", { failures: row.failures, seconds: row.probation_s })}</p> : null]],
        [t("homes.sessions"), (row) => [<meter value={row.sessions} max={most} aria-label={t("homes.sessions")} />, " ", showCount(row.sessions)]],
        [t("homes.served"), (row) => showCount(row.homes)],
        [t("homes.mirrors"), (row) => showCount(row.mirrors)],
      ]}
    />
  );
}

function Copy({ node, zone, in_sync, progress, problem }: Home["copies"][number]) {
  const state = problem ?? (in_sync ? t("homes.in_sync") : t("homes.progress", { percent: Math.floor(progress * 100) }));
  return (
    <p>
      {zone ? t("homes.zone", { node, zone }) : node} <span class={problem ? "complaint" : "soft"}>· {state}</span>
    </p>
  );
}
