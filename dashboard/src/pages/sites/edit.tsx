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
      onSubmit={async (values) => {
        await sites.edit(site.name, changeableOf(values));
        toast("good", t("sites.saved"));
        onSaved();
      }}
    />
  );
}
