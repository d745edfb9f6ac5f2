/** Modal dialogs and confirmations. The native `<dialog>` traps the focus and closes on Esc. */
import { signal } from "@preact/signals";
import { useId, useLayoutEffect, useRef } from "preact/hooks";
import { t } from "../i18n";
import { session, visit } from "../state/session";
import { Button } from "./controls";
import type { Children } from "./icons";

interface DialogProps {
  title: string;
  children: Children;
  onClose: () => void;
  actions?: Children;
  wide?: boolean;
  /** Ignore clicks on the backdrop, for dialogs whose content would be lost on closing. */
  sticky?: boolean;
}

/** The control that opened the outermost dialog. It gets the focus back if one dialog has replaced another. */
let opener: Element | null = null;

export function Dialog({ title, children, onClose, actions, wide, sticky }: DialogProps) {
  const box = useRef<HTMLDialogElement>(null);
  const id = useId();
  // Hide the dialog while logged out, because it would block the login form. It reopens after the login.
  const shown = session.value !== null;
  useLayoutEffect(() => {
    if (!shown) return undefined;
    const element = box.current;
    const before = document.activeElement;
    if (!document.querySelector("dialog[open]")) opener = before;
    element?.showModal();
    // The browser's choice is the Close button, on which a repeated Enter would discard a secret that is shown once.
    (element?.querySelector<HTMLElement>(":is(input, textarea, select):not([readonly], :disabled)") ?? (sticky ? element : null))?.focus();
    return () => {
      element?.close();
      const back = before?.isConnected ? before : opener;
      if (back instanceof HTMLElement) back.focus();
    };
  }, [shown]);
  return (
    <dialog
      ref={box}
      class={wide ? "dialog wide" : "dialog"}
      aria-labelledby={id}
      tabIndex={-1}
      // A browser lets a page refuse only one `cancel` for each click, and then closes the dialog anyway.
      onKeyDown={(event) => {
        if (event.key !== "Escape" || event.isComposing) return;
        event.preventDefault();
        event.stopPropagation();
        onClose();
      }}
      onCancel={(event) => {
        event.preventDefault();
        onClose();
      }}
      onClick={(event) => {
        if (event.target === box.current && !sticky) onClose();
      }}
    >
      <div class="dialog-body">
        <header>
          <h2 id={id}>{title}</h2>
          <Button kind="quiet" icon="close" label={t("close")} onClick={onClose} />
        </header>
        {children}
        {actions ? <footer>{actions}</footer> : null}
      </div>
    </dialog>
  );
}

interface Question {
  title: string;
  text: string;
  yes: string;
  danger: boolean;
  answer: (yes: boolean) => void;
}

const question = signal<Question | null>(null);
// Nobody answers a question that was put to someone else.
visit.subscribe(() => question.peek()?.answer(false));

export function confirm(title: string, text: string, yes: string, danger = false): Promise<boolean> {
  question.value?.answer(false);
  return new Promise((resolve) => {
    question.value = {
      title,
      text,
      yes,
      danger,
      answer: (value) => {
        question.value = null;
        resolve(value);
      },
    };
  });
}

export function Confirmation() {
  const asked = question.value;
  if (!asked) return null;
  return (
    <Dialog
      key={asked.title + asked.text}
      title={asked.title}
      onClose={() => asked.answer(false)}
      actions={
        <>
          <Button onClick={() => asked.answer(false)}>{t("cancel")}</Button>
          <Button kind={asked.danger ? "danger" : "primary"} onClick={() => asked.answer(true)}>
            {asked.yes}
          </Button>
        </>
      }
    >
      <p>{asked.text}</p>
    </Dialog>
  );
}
