/** A table with wrapping cells, for rows that are all in memory. Long, paged lists use `VirtualTable`. */
import { useState } from "preact/hooks";
import { t } from "../i18n";
import type { Doubt } from "../model/doubt";
import { Empty, Failure } from "./blocks";
import { Button, Skeleton } from "./controls";
import type { Children } from "./icons";

/** Number of rows shown at first, and added by each click on "Show more". */
const PORTION = 50;

export type Column<T> = readonly [title: string, cell: (row: T) => Children];

interface Props<T> {
  label: string;
  /** Undefined while loading. */
  rows: readonly T[] | undefined;
  source?: { error: unknown; doubt?: Doubt; refresh: () => void };
  none?: string;
  columns: readonly Column<T>[];
}

export function Table<T>({ label, rows, source, none = "", columns }: Props<T>) {
  const [most, setMost] = useState(PORTION);
  const failure = source?.error ? <Failure error={source.error} retry={source.refresh} /> : null;
  if (!rows?.length) return <>{failure}{rows ? <Empty title={none} doubt={source?.doubt} /> : failure ? null : <Skeleton />}</>;
  return (
    <>
      {failure}
      <div class="scroll" tabIndex={0} role="group" aria-label={label}>
        <table class="table wrap stacks">
          <thead>
            <tr>
              {columns.map(([title]) => (
                <th key={title}>{title}</th>
              ))}
            </tr>
          </thead>
          <tbody>
            {rows.slice(0, most).map((row) => (
              <tr>
                {columns.map(([title, cell]) => (
                  <td key={title} data-title={title}>
                    <div>{cell(row)}</div>
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {rows.length > most ? (
        <p class="soft">
          {t("count.of", { shown: most, all: rows.length })}{" "}
          <Button small onClick={() => setMost(most + PORTION)}>
            {t("more")}
          </Button>
        </p>
      ) : null}
    </>
  );
}
