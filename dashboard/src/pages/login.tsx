/** The login form. After a login has expired, it replaces the current page, which keeps its state for the same user. */
import { useEffect, useRef, useState } from "preact/hooks";
import { access } from "../api/access";
import { Refusal, Unreachable } from "../api/client";
import { api } from "../api/endpoints";
import { t } from "../i18n";
import { sso, startOidc } from "../state/oidc";
import { expired, startSession } from "../state/session";
import { Button } from "../ui/controls";
import { Field, Input, Secret } from "../ui/fields";
import { Logo } from "../ui/icons";
import { sayError } from "../ui/say";
import { LangButton, ThemeButton } from "../ui/preferences";

export function Login() {
  const [username, setUsername] = useState("");
  const [password, setPassword] = useState("");
  const [wrong, setWrong] = useState("");
  const [busy, setBusy] = useState(false);
  const form = useRef<HTMLFormElement>(null);
  const [provider, setProvider] = useState({ enabled: false, label: "" });
  useEffect(() => {
    // If this request fails, offer only the password form.
    access.oidc().then(setProvider, () => undefined);
    document.title = `${t("login.title")} · SpanMQ`;
    form.current?.querySelector("input")?.focus();
  }, []);

  const submit = async (event: Event) => {
    event.preventDefault();
    if (busy) return;
    if (username === "" || password === "") {
      setWrong(t("login.empty"));
      return;
    }
    setBusy(true);
    setWrong("");
    try {
      startSession(await api.login(username, password));
      sso.value = { busy: false, problem: "" };
    } catch (error) {
      setWrong(whyNot(error));
      setBusy(false);
    }
  };

  return (
    <main class="login">
      <div class="login-tools">
        <LangButton />
        <ThemeButton />
      </div>
      <form class="login-card" ref={form} onSubmit={(event) => void submit(event)} noValidate>
        <div class="login-brand">
          <Logo />
          <h1>SpanMQ</h1>
        </div>
        <p class="lead">{t(expired.value ? "login.expired" : "login.lead")}</p>
        <Field field="username" label="form.username" complaints={[]}>
          {(wiring) => <Input wiring={wiring} value={username} onInput={setUsername} autocomplete="username" />}
        </Field>
        <Field field="password" label="form.password" complaints={[]}>
          {(wiring) => <Secret wiring={wiring} value={password} onInput={setPassword} autocomplete="current-password" />}
        </Field>
        {wrong ? (
          <p class="complaint" role="alert">
            {wrong}
          </p>
        ) : null}
        <Button type="submit" kind="primary" busy={busy}>
          {t("login.submit")}
        </Button>
        {provider.enabled ? (
          <Button busy={sso.value.busy} onClick={() => void startOidc()}>
            {provider.label ? t("sso.with", { name: provider.label }) : t("sso.login")}
          </Button>
        ) : null}
        {sso.value.problem ? (
          <p class="complaint" role="alert">
            {sso.value.problem}
          </p>
        ) : null}
      </form>
    </main>
  );
}

function whyNot(error: unknown): string {
  if (error instanceof Unreachable) return t("login.unreachable");
  if (error instanceof Refusal && error.status === 401) return t("login.wrong");
  if (error instanceof Refusal && error.status === 429) {
    return t("login.slow", { seconds: error.retryAfter ?? 60 });
  }
  return sayError(error);
}
