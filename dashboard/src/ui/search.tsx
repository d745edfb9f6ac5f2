/** The search box, and a hook that delays server-side searches until typing pauses. */
import { useEffect, useRef, useState } from "preact/hooks";
import { t } from "../i18n";
import { Button } from "./controls";
import { Icon } from "./icons";

export function Search({ value, onInput, label }: { value: string; onInput: (value: string) => void; label: string }) {
  const box = useRef<HTMLInputElement>(null);
  // The button disappears, so it passes the focus on.
  const clear = () => {
    onInput("");
    box.current?.focus();
  };
  return (
    <div class="search">
      <Icon name="tester" size={16} />
      <input
        ref={box}
        class="input"
        type="search"
        value={value}
        placeholder={label}
        aria-label={label}
        autocomplete="off"
        spellcheck={false}
        onInput={(event) => onInput(event.currentTarget.value)}
      />
      {value ? <Button small kind="quiet" icon="close" label={t("search.clear")} onClick={clear} /> : null}
    </div>
  );
}

export function useSettled(value: string, ms = 300): string {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), ms);
    return () => clearTimeout(timer);
  }, [value, ms]);
  return settled;
}
