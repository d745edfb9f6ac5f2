/** The layout around all pages: menu, offline banner, login form and toasts. */
import { h, type FunctionComponent } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Refusal } from "./api/client";
import { api } from "./api/endpoints";
import { lang, t, word, type Key } from "./i18n";
import { page, whenFree, type PlainPage } from "./router";
import { at } from "./root";
import { endSession, expired, passwordDialog, session, visit } from "./state/session";
import { about, cluster, useCluster } from "./state/cluster";
import { pageDoubt } from "./state/doubts";
import { dismiss, toast, toasts } from "./state/toasts";
import { Button } from "./ui/controls";
import { Confirmation } from "./ui/dialog";
import { Doubts } from "./ui/doubts";
import { Icon, Logo, type IconName } from "./ui/icons";
import { LangButton, ThemeButton } from "./ui/preferences";
import { Login } from "./pages/login";
import { Overview } from "./pages/overview";
import { LinkList } from "./pages/link-list";
import { LinkCreate } from "./pages/link/create";
import { LinkDetail } from "./pages/link/detail";
import { TopicTester } from "./pages/topic-tester";
import { BusiestTopics } from "./pages/topics";
import { Traces } from "./pages/trace/list";
import { Clients } from "./pages/clients";
import { Routes } from "./pages/routes";
import { Sites } from "./pages/sites/list";
import { Subscriptions } from "./pages/subscriptions";
import { Alarms } from "./pages/alarms";
import { Certificates } from "./pages/certificates";
import { ClientDetail } from "./pages/client";
import { Console } from "./pages/console";
import { RetainedMessages } from "./pages/retained";
import { ApiKeys } from "./pages/access/keys";
import { Audit } from "./pages/access/audit";
import { Bans } from "./pages/access/bans";
import { Joining } from "./pages/access/joining";
import { Listeners } from "./pages/listeners";
import { MqttUsers } from "./pages/access/mqtt-users";
import { PasswordDialog } from "./pages/access/password";
import { Rules } from "./pages/access/rules";
import { Users } from "./pages/access/users";
import { Empty } from "./ui/blocks";

interface Item {
  href: string;
  text: Key;
  icon: IconName;
  pages: readonly string[];
}

const item = (name: string, text: Key, icon: IconName, ...more: string[]): Item => ({ href: at(`/${name}`), text, icon, pages: [name, ...more] });

const MENU: { title: Key; items: Item[] }[] = [
  {
    title: "menu.monitor",
    items: [item("", "menu.overview", "overview", "overview"), item("alarms", "alarms.title", "warn"), item("certificates", "menu.certificates", "seal")],
  },
  {
    title: "menu.management",
    items: [
      item("cluster-linking", "menu.links", "link", "links", "link", "link-create"),
      item("sites", "menu.sites", "site"),
      item("clients", "menu.clients", "clients", "client"),
      item("subscriptions", "menu.subscriptions", "subscriptions"),
      item("routes", "menu.routes", "routes"),
      item("retained", "menu.retained", "box"),
      item("listeners", "menu.listeners", "gear"),
    ],
  },
  {
    title: "menu.access",
    items: [
      item("mqtt-users", "menu.mqtt_users", "device"),
      item("rules", "menu.rules", "shield"),
      item("banned", "menu.bans", "ban"),
      item("users", "menu.users", "user"),
      item("api-keys", "menu.keys", "key"),
      item("join-tokens", "menu.joining", "plus"),
      item("audit", "menu.audit", "file"),
    ],
  },
  {
    title: "menu.diagnose",
    items: [item("trace", "menu.trace", "eye"), item("topics", "menu.topics", "ranking"), item("topic-tester", "menu.tester", "tester"), item("console", "menu.console", "send")],
  },
];

const PLAIN: Record<PlainPage, FunctionComponent> = {
  "sites": Sites,
  "clients": Clients,
  "subscriptions": Subscriptions,
  "routes": Routes,
  "retained": RetainedMessages,
  "console": Console,
  "trace": Traces,
  "topics": BusiestTopics,
  "alarms": Alarms,
  "audit": Audit,
  "users": Users,
  "api-keys": ApiKeys,
  "mqtt-users": MqttUsers,
  "rules": Rules,
  "certificates": Certificates,
  "banned": Bans,
  "listeners": Listeners,
  "join-tokens": Joining,
};

function Current() {
  const here = page.value;
  switch (here.page) {
    case "overview":
      return <Overview />;
    case "links":
      return <LinkList />;
    case "link-create":
      return <LinkCreate />;
    case "link":
      return <LinkDetail key={here.name} name={here.name} tab={here.tab} />;
    case "topic-tester":
      return <TopicTester topic={here.topic} />;
    case "client":
      return <ClientDetail key={here.id} id={here.id} queue={here.queue} />;
    case "unknown":
      return (
        <Empty title={t("notfound")}>
          <a href={at("/")}>{t("notfound.back")}</a>
        </Empty>
      );
    default:
      return h(PLAIN[here.page], {});
  }
}

export function App() {
  const somebody = session.value !== null;
  if (!somebody && !expired.value) {
    return (
      <>
        <Login />
        <Toasts />
      </>
    );
  }
  return (
    <>
      {/* Keep the page mounted but invisible, so that the same user does not lose unsaved input with a login. */}
      <div key={visit.value} class="frame" inert={!somebody}>
        <Frame />
      </div>
      {somebody ? null : (
        <div class="login-over">
          <Login />
        </div>
      )}
      <PasswordDialog key={`password ${visit.value}`} />
      <Confirmation />
      <Toasts />
      <span id="why-denied" hidden>
        {t("denied")}
      </span>
    </>
  );
}

function Frame() {
  const [open, setOpen] = useState(false);
  const here = page.value;
  useCluster();
  useEffect(() => setOpen(false), [here]);
  // Another page takes the focus. It would otherwise stay in the menu, or be lost with the link that was followed.
  const first = useRef(here);
  useLayoutEffect(() => {
    if (here !== first.current) document.getElementById("main")?.focus({ preventScroll: true });
  }, [here.page]);
  useEffect(() => {
    document.title = `${t(titleOf(here.page))}${here.page === "link" ? ` · ${here.name}` : ""} · SpanMQ`;
  }, [here, lang.value]);
  useEffect(() => {
    if (!open) return undefined;
    const close = (event: KeyboardEvent) => {
      if (event.key !== "Escape") return;
      setOpen(false);
      document.querySelector<HTMLElement>(".burger")?.focus();
    };
    addEventListener("keydown", close);
    return () => removeEventListener("keydown", close);
  }, [open]);
  return (
    <>
      <a class="skip" href="#main" onClick={skip}>
        {t("skip")}
      </a>
      <header class="top">
        <button type="button" class="button quiet bare burger" aria-label={t("menu")} aria-expanded={open} aria-controls="menu" onClick={() => setOpen(!open)}>
          <Icon name={open ? "close" : "menu"} size={20} />
        </button>
        <a class="brand" href={at("/")} aria-label="SpanMQ">
          <Logo />
          <span>SpanMQ</span>
        </a>
        {cluster.value ? (
          <span class="where" title={t("top.node", { node: cluster.value.self })}>
            {cluster.value.name}
          </span>
        ) : null}
        <div class="top-end">
          <LangButton />
          <ThemeButton />
          <User />
        </div>
      </header>
      <nav id="menu" class={open ? "menu open" : "menu"} aria-label={t("menu")}>
        {MENU.map((group) => (
          <div class="menu-group" key={group.title}>
            <h2>{t(group.title)}</h2>
            <ul>
              {group.items.map((item) => (
                <li key={item.href}>
                  <a href={item.href} aria-current={item.pages.includes(here.page) ? "page" : undefined}>
                    <Icon name={item.icon} />
                    {t(item.text)}
                  </a>
                </li>
              ))}
            </ul>
          </div>
        ))}
        <p class="menu-foot">
          <a href={at("/api-docs")} target="_blank" rel="noopener">
            {t("menu.api")}
          </a>
          {about.value ? `SpanMQ ${about.value.version} · ${about.value.license}` : null}
        </p>
      </nav>
      {open ? <div class="veil" onClick={() => setOpen(false)} /> : null}
      <main id="main" tabIndex={-1} data-unsure={pageDoubt.value.outdated || pageDoubt.value.stale}>
        <Doubts />
        <Current />
      </main>
    </>
  );
}

function skip(event: Event): void {
  event.preventDefault();
  document.getElementById("main")?.focus();
}

function titleOf(name: string): Key {
  const item = MENU.flatMap((group) => group.items).find((one) => one.pages.includes(name));
  return item?.text ?? "notfound";
}

function User() {
  const who = session.value;
  if (!who) return null;
  const leave = () => {
    const ending = api.logout(who.username);
    endSession();
    ending.catch((error: unknown) => (error instanceof Refusal && error.status === 401) || toast("bad", t("logout.failed")));
  };
  return (
    <span class="user">
      <span class="user-name" title={t("role", { role: word("role", who.role) })}>
        {who.username}
        {who.role === "administrator" ? null : <span class="user-role">{word("role", who.role)}</span>}
      </span>
      {who.username.startsWith("oidc:") ? null : <Button kind="quiet" small icon="key" label={t("password.change")} onClick={() => (passwordDialog.value = "wanted")} />}
      <Button kind="quiet" small icon="logout" label={t("logout")} onClick={() => whenFree(leave)} />
    </span>
  );
}

function Toasts() {
  return (
    <div class="toasts" aria-live="polite" role="status">
      {toasts.value.map((one) => (
        <div key={one.id} class={`toast ${one.kind}`}>
          <Icon name={one.kind === "good" ? "check" : "warn"} />
          <span>{one.text}</span>
          <Button kind="quiet" small icon="close" label={t("close")} onClick={() => dismiss(one.id)} />
        </div>
      ))}
    </div>
  );
}
