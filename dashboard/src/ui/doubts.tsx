/** The notices above every page that say why its data is not certain. */
import { retryNow } from "../api/client";
import { t } from "../i18n";
import { isolation } from "../state/cluster";
import { pageDoubt } from "../state/doubts";
import { MissingNodes } from "./blocks";
import { Button } from "./controls";
import { Icon } from "./icons";

export function Doubts() {
  const { missing, stale, outdated } = pageDoubt.value;
  const cause = isolation.value === "quorum_lost" ? t("doubt.quorum_lost") : isolation.value === "node_cut_off" ? t("doubt.cut_off") : "";
  return (
    <>
      {stale || outdated ? (
        <div class="banner" role="alert">
          <Icon name="warn" />
          <span>{outdated ? t("offline") : `${t("doubt.stale")} ${cause}`}</span>
          <Button small onClick={retryNow}>
            {t("retry")}
          </Button>
        </div>
      ) : null}
      <MissingNodes nodes={missing} />
    </>
  );
}
