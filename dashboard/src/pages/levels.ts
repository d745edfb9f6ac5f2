import { t } from "../i18n";

/** The choices for grouping topics by their first levels. The empty value stands for whole topics. */
export const levelOptions = () => ["", "1", "2", "3", "4", "5"].map((count) => ({ value: count, text: count ? t("levels.first", { count }) : t("levels.all") }));
