/** The overview's headline: nodes and links, then sites and alarms. */
import { t } from "../../i18n";
import { health, type Facts } from "../../model/health";
import { NOT_RUNNING } from "../../model/link-list";
import { at } from "../../root";

/** `survives` is the number of further node failures that the cluster tolerates. */
export function Headline({ facts, survives }: { facts: Facts; survives: number | undefined }) {
  const { tone, key, params } = health(facts);
  const [{ sites, alarms }, ill = 0] = [facts, params["ill"]];
  return (
    <div class={`health ${tone}`} role="status">
      <span class="health-dot" aria-hidden="true" />
      {key === "health.unknown" ? (
        <p>{t(key)}</p>
      ) : (
        <p>
          {t(key, params)} {ill > 0 ? <a href={at(`/cluster-linking?state=${NOT_RUNNING}`)}>{t("health.show", { count: ill })}</a> : null}{" "}
          {sites.away > 0 ? <a href={at("/sites?status=disconnected")}>{t("health.sites.away", sites)}</a> : sites.all > 0 ? t("health.sites", sites) : null}{" "}
          {sites.alarmed > 0 ? <a href={at("/sites?status=alarmed")}>{t("health.sites.alarmed", sites)}</a> : null}{" "}
          {alarms.length > 0 ? <a href={at("/alarms")}>{t("health.alarms", { count: alarms.length })}</a> : null}{" "}
          {survives === undefined ? null : <span class="health-more">{survives === 0 ? t("health.tolerates.none") : t("health.tolerates", { count: survives })}</span>}
        </p>
      )}
    </div>
  );
}
