/** Buttons, switches and tags. A control that the user's role may not use stays focusable and explains why. */
import { useState } from "preact/hooks";
import { t } from "../i18n";
import { mayWrite } from "../state/session";
import { toast } from "../state/toasts";
import type { Tone } from "../model/status";
import { Icon, type Children, type IconName } from "./icons";

interface ButtonProps {
  children?: Children;
  icon?: IconName;
  kind?: "primary" | "plain" | "quiet" | "danger";
  small?: boolean;
  type?: "button" | "submit";
  busy?: boolean;
  off?: boolean;
  /** Marks a button that changes data, which is disabled for read-only users. */
  writes?: boolean;
  label?: string;
  /** If it returns a promise, the button is busy until that settles. */
  onClick?: () => unknown;
}

export function Button(props: ButtonProps) {
  const { children, icon, kind = "plain", small, type = "button", writes, label, onClick } = props;
  const [running, setRunning] = useState(false);
  const busy = props.busy === true || running;
  const denied = writes === true && !mayWrite.value;
  const off = denied || busy || props.off === true;
  return (
    <button
      type={type}
      class={`button ${kind}${small ? " small" : ""}${children ? "" : " bare"}`}
      aria-disabled={off ? "true" : undefined}
      aria-describedby={denied ? "why-denied" : undefined}
      data-tip={denied ? t("denied") : undefined}
      aria-label={label}
      title={!denied && !children ? label : undefined}
      onClick={(event) => {
        // The second click of a double click would repeat the action, or hit a button that has taken this place.
        if (off || (event.detail > 1 && (writes || type === "submit" || kind === "danger"))) return event.preventDefault();
        const result = onClick?.();
        if (!(result instanceof Promise)) return;
        setRunning(true);
        void result.finally(() => setRunning(false));
      }}
    >
      {busy ? <span class="spinner" aria-hidden="true" /> : icon ? <Icon name={icon} size={small ? 16 : 18} /> : null}
      {children}
    </button>
  );
}

interface SwitchProps {
  on: boolean;
  label: string;
  busy?: boolean;
  writes?: boolean;
  onChange: (on: boolean) => void;
}

export function Switch({ on, label, busy, writes, onChange }: SwitchProps) {
  const denied = writes === true && !mayWrite.value;
  const off = denied || busy === true;
  return (
    <button
      type="button"
      role="switch"
      class="switch"
      aria-checked={on}
      aria-label={label}
      aria-disabled={off ? "true" : undefined}
      aria-describedby={denied ? "why-denied" : undefined}
      data-tip={denied ? t("denied") : undefined}
      onClick={(event) => {
        if (!off && !(writes && event.detail > 1)) onChange(!on);
      }}
    >
      <span class="switch-knob" />
    </button>
  );
}

export function Tag({ tone, children, tip }: { tone: Tone; children: Children; tip?: string }) {
  return (
    <span class={`tag ${tone}`} title={tip}>
      <span class="tag-dot" aria-hidden="true" />
      {children}
    </span>
  );
}

export function CopyButton({ text, label, small = true }: { text: string; label?: string; small?: boolean }) {
  const [done, setDone] = useState(false);
  const copy = async () => {
    try {
      await copyText(text);
      setDone(true);
      setTimeout(() => setDone(false), 2000);
    } catch {
      toast("bad", t("copy.failed"));
    }
  };
  return (
    <Button icon={done ? "check" : "copy"} small={small} kind="plain" onClick={() => void copy()}>
      {done ? t("copy.done") : (label ?? t("copy"))}
    </Button>
  );
}

/** Falls back to `execCommand`, because the Clipboard API is unavailable over plain HTTP except on localhost. */
async function copyText(text: string): Promise<void> {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  const area = document.createElement("textarea");
  area.value = text;
  area.className = "sr-only";
  // While a modal dialog is open, elements outside it are inert and cannot be selected.
  (document.querySelector("dialog[open]") ?? document.body).append(area);
  area.select();
  const done = document.execCommand("copy");
  area.remove();
  if (!done) throw new Error("copy refused");
}

/** A placeholder shown while data is loading. */
export function Skeleton() {
  return (
    <div class="loading" role="status">
      <span class="sr-only">{t("loading")}</span>
      {[0, 1, 2, 3].map((row) => (
        <span key={row} class="ghost" />
      ))}
    </div>
  );
}

export function Segmented<T extends string>(props: {
  label: string;
  value: T;
  options: readonly { value: T; text: string }[];
  onChange: (value: T) => void;
}) {
  return (
    <div class="segmented" role="group" aria-label={props.label}>
      {props.options.map((option) => (
        <button
          type="button"
          key={option.value}
          aria-pressed={option.value === props.value}
          onClick={() => props.onChange(option.value)}
        >
          {option.text}
        </button>
      ))}
    </div>
  );
}

/** A compact select for the toolbar of a list or card. */
export function Choice(props: { label: string; value: string; options: readonly { value: string; text: string }[]; onChange: (value: string) => void }) {
  return (
    <select class="input compact" aria-label={props.label} value={props.value} onChange={(event) => props.onChange(event.currentTarget.value)}>
      {props.options.map((option) => (
        <option key={option.value} value={option.value}>
          {option.text}
        </option>
      ))}
    </select>
  );
}
