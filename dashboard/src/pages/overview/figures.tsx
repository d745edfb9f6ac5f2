/** The cluster's headline figures, such as connected clients. Each is a hyperlink to its list. */
import type { NodeNumbers } from "../../api/types";
import { t, type Key } from "../../i18n";
import { everywhere, filtersOfClients, ofClients } from "../../model/statistics";
import { partial } from "../../model/status";
import { showCount } from "../../model/units";
import { at } from "../../root";

const FIGURES: { text: Key; href: string; read: (rows: NodeNumbers[]) => number | undefined }[] = [
  { text: "figures.clients", href: at("/clients"), read: (rows) => ofClients(rows, "clients") },
  { text: "menu.subscriptions", href: at("/subscriptions"), read: (rows) => ofClients(rows, "subscriptions") },
  { text: "figures.filters", href: at("/routes"), read: filtersOfClients },
  { text: "figures.retained", href: at("/retained"), read: (rows) => everywhere(rows, "retained_messages") },
];

export function Figures({ stats }: { stats: NodeNumbers[] | undefined }) {
  const rows = stats ?? [];
  const silent = partial(rows.length, rows.filter((row) => !row.reachable).length);
  return (
    <div class="figures">
      <dl>
        {FIGURES.map(({ text, href, read }) => {
          const value = read(rows);
          return (
            <div key={text}>
              <dt><a href={href}>{t(text)}</a></dt>
              <dd title={value === undefined ? undefined : String(value)}>{value === undefined ? "–" : showCount(value)}</dd>
            </div>
          );
        })}
      </dl>
      {silent ? <p class="soft">{t("partial.nodes", silent)}</p> : null}
    </div>
  );
}
