/**
 * The state of every form that edits something stored (decision 96). A save names the revision that the user has seen,
 * and the values change only by the user's action: a newer version is offered in a notice.
 */
import { useEffect, useRef, useState } from "preact/hooks";
import { isOutdated } from "../api/revisions";
import { t } from "../i18n";
import { labelOf } from "../i18n/controls";
import { differences, merged, same } from "../model/merge";
import { Notice } from "./blocks";
import { Button } from "./controls";
import { focusSubmit } from "./focus";
import { FormDialog, valuesOf as initialsOf, type Spec } from "./form";
import type { Children } from "./icons";

/** Something that is not stored yet has no revision. */
type Revised = { revision?: number };

interface Source<S> {
  /** The version to begin with. A page may replace it with a polled one. */
  stored: S;
  read: () => Promise<S>;
}

interface Options<S, V> extends Source<S> {
  valuesOf: (stored: S) => V;
  /** The values as the notice shows them, by name. */
  shown: (values: V, stored: S) => unknown;
  /** Whether a later version differs only in what the form cannot change. */
  isSame?: (base: S, later: S) => boolean;
}

export function useEditing<S extends Revised, V>({ stored, read, valuesOf, shown, isSame }: Options<S, V>) {
  const start = (from: S, values = valuesOf(from)) => ({ base: from, latest: from, values, refusals: 0 });
  const [state, setState] = useState(() => start(stored));
  const [busy, setBusy] = useState(false);
  const { base, latest, values, refusals } = state;
  const moved = (from: typeof state, to: S) => start(to, merged(valuesOf(from.base), from.values, valuesOf(to)));

  // A poll can bring this form's own save before the response does, or lag behind it. A deletion has revision 0.
  const { revision = 0 } = stored;
  const polled = useRef(revision);
  if (!busy && polled.current !== revision) {
    polled.current = revision;
    if (revision === 0 || revision > (base.revision ?? 0)) setState((now) => (isSame?.(now.base, stored) ? moved(now, stored) : { ...now, latest: stored }));
  }

  /** `write` returns what it has stored, if the form stays open. */
  const save = async (write: (values: V, base: S) => Promise<S | void>) => {
    setBusy(true);
    try {
      const saved = await write(values, base).catch(async (error: unknown) => {
        if (!isOutdated(error)) throw error;
        const later = await read();
        if (!isSame?.(base, later)) {
          setState((now) => ({ ...now, latest: later, refusals: now.refusals + 1 }));
          throw error;
        }
        return write(moved(state, later).values, later);
      });
      // Keep what was typed during the save.
      if (saved) setState((now) => start(saved, merged(values, now.values, valuesOf(saved))));
    } finally {
      setBusy(false);
    }
  };

  const undo = () => {
    focusSubmit();
    setState(start(latest));
  };
  const keep = () => {
    focusSubmit();
    setState(moved(state, latest));
  };
  const changed = !same(values, valuesOf(base));
  const kept = latest.revision === base.revision ? undefined : moved(state, latest);
  const conflict = kept && (
    <Conflict refusals={refusals} found={differences(shown(valuesOf(base), base), shown(valuesOf(latest), latest), shown(kept.values, latest))}>
      {changed ? (
        <Button small onClick={keep}>
          {t("edit.keep")}
        </Button>
      ) : null}
      <Button small onClick={undo}>
        {t(changed ? "edit.discard" : "settings.reload")}
      </Button>
    </Conflict>
  );
  return { base, values, busy, changed, conflict, save, undo, edit: (change: (values: V) => V) => setState((now) => ({ ...now, values: change(now.values) })) };
}

function Conflict({ found, refusals, children }: { found: ReturnType<typeof differences>; refusals: number; children: Children }) {
  const box = useRef<HTMLDivElement>(null);
  // Take the focus after a refused save, but never because of a poll.
  useEffect(() => {
    if (refusals > 0) box.current?.focus();
  }, [refusals]);
  return (
    <div class="conflict wide" role="alert" tabIndex={-1} ref={box}>
      <Notice tone="warn">
        <p>{t("edit.changed")}</p>
        {found.map(({ path, lines, isUndone }) => (
          <div key={path}>
            <strong>{labelOf(path)}</strong> {isUndone ? t("edit.undone") : null}
            <pre>{lines.join("\n")}</pre>
          </div>
        ))}
        <div class="buttons">{children}</div>
      </Notice>
    </div>
  );
}

interface EditProps<S, N extends string> extends Source<S> {
  fields: (stored: S) => readonly Spec<N>[];
  /** `changed` has only the values that the user has changed. */
  save: (values: Record<N, string>, base: S, changed: Partial<Record<N, string>>) => Promise<S | void>;
  summary?: (base: S) => Children;
}

/** `form` has the props for a `Form`. */
export function useEditForm<S extends Revised, N extends string>({ fields, save, summary, ...source }: EditProps<S, N>) {
  const valuesOf = (stored: S) => initialsOf(fields(stored));
  const shown = (values: Record<N, string>, stored: S) =>
    Object.fromEntries(fields(stored).map(({ name, label, options }) => [t(label), options?.find(({ value }) => value === values[name])?.text ?? values[name]]));
  const editing = useEditing({ ...source, valuesOf, shown });
  const write = (values: Record<N, string>, base: S) => {
    const changed = Object.entries(values).filter(([name, value]) => value !== valuesOf(base)[name as N]);
    return save(values, base, Object.fromEntries(changed) as Partial<Record<N, string>>);
  };
  const form = {
    fields: fields(editing.base),
    values: editing.values,
    onEdit: (name: string, value: string) => editing.edit((now) => ({ ...now, [name]: value })),
    onSubmit: () => editing.save(write),
    summary: () => [summary?.(editing.base), editing.conflict],
  };
  return { ...editing, form };
}

/** A dialog that changes something stored, or creates it. */
export function EditDialog<S extends Revised, N extends string>(props: EditProps<S, N> & { title: string; lead?: string; submit?: string; wide?: boolean; onClose: () => void }) {
  return <FormDialog submit={t("save")} {...props} {...useEditForm(props).form} />;
}
