import { useLayoutEffect, useRef } from "preact/hooks";

/**
 * Lets the focus follow a row that its "Move up" button moves. Rows keep their elements by position, so pressing the key
 * again would otherwise move the other row back. The first row has no such button, and takes the focus itself.
 */
export function focusRowAbove(rowSelector: string): void {
  const pressed = document.activeElement;
  const above = pressed?.closest(rowSelector)?.previousElementSibling;
  if (!(above instanceof HTMLElement)) return;
  const twin = [...above.querySelectorAll("button")].find((one) => one.textContent === pressed?.textContent);
  if (!twin) above.tabIndex = -1;
  (twin ?? above).focus();
}

/** Moves the focus from a button that is about to vanish to the submit button of its form. */
export function focusSubmit(): void {
  document.activeElement?.closest("form")?.querySelector<HTMLElement>("[type=submit]")?.focus();
}

/**
 * Returns a function that names the field to focus once there are other than `rows` rows. That happens while the row is
 * rendered, because later it could steal the focus from a field that the user has moved to.
 */
export function useFocusOnNewRow(rows: number): (field: string) => void {
  const wanted = useRef("");
  useLayoutEffect(() => {
    if (wanted.current) document.querySelector<HTMLElement>(`[data-field="${wanted.current}"]`)?.focus();
    wanted.current = "";
  }, [rows]);
  return (field) => void (wanted.current = field);
}
