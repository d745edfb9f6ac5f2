import type { Edit, LinkForm } from "../../model/link-form";
import type { Complaint } from "../../model/refusal";

/** What each part of the link form gets. */
export interface PartProps {
  form: LinkForm;
  set: (edit: Edit) => void;
  complaints: Complaint[];
  locked: boolean;
}
