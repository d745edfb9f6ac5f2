/** The buttons for the language and the theme. */
import { lang, t } from "../i18n";
import { nextTheme, setLang, theme } from "../state/prefs";
import { Button } from "./controls";

export function LangButton() {
  const other = lang.value === "en" ? "zh" : "en";
  return (
    <button type="button" class="button quiet small lang" lang={other === "zh" ? "zh-CN" : "en"} onClick={() => setLang(other)}>
      {other === "zh" ? "中文" : "English"}
    </button>
  );
}

export function ThemeButton() {
  const now = theme.value;
  const icon = now === "auto" ? "auto" : now === "dark" ? "moon" : "sun";
  return <Button kind="quiet" small icon={icon} label={t("theme", { now: t(`theme.${now}`) })} onClick={nextTheme} />;
}
