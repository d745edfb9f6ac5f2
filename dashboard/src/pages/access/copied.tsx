/** The marks of users, rules and bans that are copies from another region, and therefore read-only. */
import { t } from "../../i18n";
import { Notice } from "../../ui/blocks";

/** Takes the place of a row's buttons to edit and delete. */
export function CopiedMark({ source }: { source: string }) {
  const text = t("copied", { source });
  return (
    <span class="copied soft cut" title={text}>
      {text}
    </span>
  );
}

export function CopiedRules({ source }: { source: string }) {
  return <Notice tone="off">{t("copied.rules", { source })}</Notice>;
}
