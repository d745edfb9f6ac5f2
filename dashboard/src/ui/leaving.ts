import { useLayoutEffect } from "preact/hooks";
import { t } from "../i18n";
import { guardLeaving } from "../router";
import { confirm } from "./dialog";

/** Number of forms with unsaved changes. There can be several, because a dialog may open above a form. */
let forms = 0;

/** Asks for confirmation before navigation, the Back button or closing the tab discards unsaved changes. */
export function useLeaving(changed: boolean): void {
  useLayoutEffect(() => {
    if (!changed) return undefined;
    forms += 1;
    guardLeaving(() => confirm(t("leave.title"), t("leave.question"), t("leave.yes"), true));
    const closing = (event: BeforeUnloadEvent) => event.preventDefault();
    addEventListener("beforeunload", closing);
    return () => {
      forms -= 1;
      if (forms === 0) guardLeaving(undefined);
      removeEventListener("beforeunload", closing);
    };
  }, [changed]);
}
