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
