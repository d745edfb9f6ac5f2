/** The table of session homes, with each home's primary and copies. Hidden if there are no homes. */
import { useState } from "preact/hooks";
import { Refusal } from "../../api/client";
import { api } from "../../api/endpoints";
import type { Home } from "../../api/types";
import { t, word } from "../../i18n";
import type { Tone } from "../../model/status";
import { usePoll } from "../../state/poll";
import { Card } from "../../ui/blocks";
import { Tag } from "../../ui/controls";
import { Table } from "../../ui/table";

const TONES: Record<string, Tone> = { ok: "good", copying: "busy", degraded: "warn", unavailable: "bad" };

export function SessionHomes() {
  const [absent, setAbsent] = useState(false);
  const read = async (signal: AbortSignal) => {
    try {
      return absent ? undefined : await api.homes({ signal });
    } catch (error) {
      if (!(error instanceof Refusal && error.status === 404)) throw error;
      setAbsent(true);
      return undefined;
    }
  };
  const polled = usePoll(read, 5000, ["homes"]);
  if (!polled.value?.homes.length) return null;
  const { homes, copies } = polled.value;
  return (
    <Card title={t("homes.title")} note={t("homes.note")} class="span2">
      <Table
        label={t("homes.title")}
        rows={homes}
        source={polled}
        columns={[
          [t("homes.home"), (row) => row.home],
          [t("homes.server"), (row) => row.server || "–"],
          [t("status"), (row) => [<Tag tone={TONES[row.state] ?? "warn"}>{word("home", row.state)}</Tag>, row.advice ? <p class="hint">{row.advice}</p> : null]],
          [t("homes.in_sync"), (row) => t("count.of", { shown: row.copies.filter((copy) => copy.in_sync).length, all: copies })],
          [t("homes.copies"), (row) => row.copies.map((copy) => <Copy key={copy.node} {...copy} />)],
        ]}
      />
    </Card>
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
