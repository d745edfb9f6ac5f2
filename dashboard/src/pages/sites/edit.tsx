/** The dialog for changing a site's topics and limits. The site keeps its login. */
import { sites, type Site } from "../../api/sites";
import { t } from "../../i18n";
import { toast } from "../../state/toasts";
import { EditDialog } from "../../ui/editing";
import { changeableFields, changeableOf } from "./fields";

export function SiteDialog({ site, onSaved, onClose }: { site: Site; onSaved: () => void; onClose: () => void }) {
  return (
    <EditDialog
      title={site.name}
      lead={t("sites.edit.text")}
      submit={t("sites.save")}
      wide
      onClose={onClose}
      stored={site}
      read={() => sites.one(site.name)}
      fields={changeableFields}
      summary={({ ceiling }) => (ceiling ? <p class="hint wide">{t("ceiling.of_site", { from: ceiling.from_site.join(" ") || "–", to: ceiling.to_site.join(" ") || "–" })}</p> : null)}
      save={async (values, base, changed) => {
        const change = Object.entries(changeableOf(values)).filter(([name]) => name.replace(/_s$/, "") in changed);
        const { awaits_approval } = await sites.edit(base, Object.fromEntries(change));
        toast("good", t(awaits_approval.length > 0 ? "sites.saved.pending" : "sites.saved"));
        onSaved();
      }}
    />
  );
}
