/** The dialog for changing a site's topics and limits. The site keeps its login. */
import { sites, type Site } from "../../api/sites";
import { t } from "../../i18n";
import { toast } from "../../state/toasts";
import { FormDialog } from "../../ui/form";
import { changeableFields, changeableOf } from "./fields";

export function EditDialog({ site, onSaved, onClose }: { site: Site; onSaved: () => void; onClose: () => void }) {
  return (
    <FormDialog
      title={site.name}
      lead={t("sites.edit.text")}
      submit={t("sites.save")}
      wide
      onClose={onClose}
      fields={changeableFields(site)}
      summary={() => (site.ceiling ? <p class="hint wide">{t("ceiling.of_site", { from: site.ceiling.from_site.join(" ") || "–", to: site.ceiling.to_site.join(" ") || "–" })}</p> : null)}
      onSubmit={async (values) => {
        const { awaits_approval } = await sites.edit(site.name, changeableOf(values));
        toast("good", t(awaits_approval.length > 0 ? "sites.saved.pending" : "sites.saved"));
        onSaved();
      }}
    />
  );
}
