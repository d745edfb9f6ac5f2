/** The detail page of a client: connection, session, subscriptions, denied actions and queue. */
import { api } from "../api/endpoints";
import type { Departure } from "../api/regions";
import { requireAsShown } from "../api/revisions";
import type { Client } from "../api/types";
import { queuePath } from "../api/waiting";
import { t, word } from "../i18n";
import type { Doubt } from "../model/doubt";
import { showBytes, showCount, showDuration } from "../model/units";
import { at } from "../root";
import { clientHref, go, queueHref } from "../router";
import { usePoll } from "../state/poll";
import { attempt } from "../ui/attempt";
import { Card, Empty, Facts, Failure, Notice, PageHead, When } from "../ui/blocks";
import { Button, Skeleton, Tag } from "../ui/controls";
import { confirm } from "../ui/dialog";
import { Table } from "../ui/table";
import { BanButton } from "./access/bans";
import { flags } from "./subscriptions";
import { Waiting } from "./waiting";

const VERSIONS: Record<number, string> = { 3: "MQTT 3.1", 4: "MQTT 3.1.1", 5: "MQTT 5.0" };
/** Maximum number of subscriptions listed here; the Subscriptions page has the rest. */
const SUBSCRIPTIONS_MAX = 50;

export const queued = (client: Client) => (client.mqueue_len ?? 0) + (client.spilled_cnt ?? 0);
export const nodeOf = ({ node = "–", via }: Client) => (via ? t("clients.via", { node, via }) : node);
export const addressOf = ({ ip_address: ip, port }: Client) => (ip ? `${ip.includes(":") ? `[${ip}]` : ip}:${port}` : "–");

export function ClientState({ client: { congestion, connected } }: { client: Client }) {
  if (congestion) return <Tag tone={congestion === "full" ? "bad" : "warn"}>{word("congestion", congestion)}</Tag>;
  return <Tag tone={connected ? "good" : "off"}>{t(connected ? "clients.online" : "clients.offline")}</Tag>;
}

export function KickButton({ client, done, small = false }: { client: Client; done: () => void; small?: boolean }) {
  const id = client.clientid;
  const action = t(client.connected ? "kick" : "kick.session");
  const kick = async () => {
    if (!(await confirm(t(client.connected ? "kick.title" : "kick.session.title"), t("kick.text", { id }), action, true))) return;
    const end = async () => {
      if (!client.connected) requireAsShown(!(await api.clients({ limit: 10, clientid: id }, {})).data.some((one) => one.clientid === id && one.connected));
      await api.kickClient(id);
    };
    if (await attempt(end, t(client.connected ? "toast.kicked" : "toast.deleted"))) done();
  };
  return (
    <Button small={small} kind={small ? "quiet" : "plain"} writes label={`${action} ${id}`} onClick={() => void kick()}>
      {action}
    </Button>
  );
}

export function ClientDetail({ id, queue }: { id: string; queue: boolean }) {
  const polled = usePoll((signal) => api.clients({ limit: 10, clientid: id }, { signal }), 3000, ["client", id]);
  // During a takeover, two nodes list the same client ID.
  const known = (polled.value?.data ?? []).filter((one) => one.clientid === id);
  const client = known.find((one) => one.connected) ?? known[0];
  return (
    <>
      <PageHead title={id || t("menu.clients")} back={{ href: at("/clients"), text: t("menu.clients") }}>
        {client ? [<ClientState client={client} />, <BanButton client={client} done={polled.refresh} />, <KickButton client={client} done={() => go(at("/clients"))} />] : null}
      </PageHead>
      <Failure error={polled.error} retry={polled.refresh} />
      {polled.loading ? <Skeleton /> : null}
      {polled.value && !client ? <Gone id={id} doubt={polled.doubt} /> : null}
      {client?.departed ? <Departed to={client.departed} /> : null}
      {client ? (
        <nav class="tabs" aria-label={t("client.tabs")}>
          <a href={clientHref(id)} aria-current={queue ? undefined : "page"}>
            {t("tab.overview")}
          </a>
          <a href={queueHref(id)} aria-current={queue ? "page" : undefined}>
            {t("tab.queue")}
          </a>
        </nav>
      ) : null}
      {client && queue ? <Waiting path={queuePath(id)} /> : null}
      {client && !queue ? [<Summary client={client} />, <Subscriptions id={id} count={client.subscriptions_cnt ?? 0} />, <Denied client={client} />] : null}
    </>
  );
}

function Gone({ id, doubt }: { id: string; doubt: Doubt }) {
  const { value } = usePoll((signal) => api.departure(id, { signal }), 10_000, [id]);
  return (
    <>
      {value ? <Departed to={value} /> : null}
      <Empty title={t("client.gone")} doubt={doubt} />
    </>
  );
}

function Departed({ to }: { to: Departure }) {
  return (
    <Notice tone="off">
      {t("client.departed", { region: to.region })} <span class="soft"><When at={to.at} /></span>
    </Notice>
  );
}

function Summary({ client }: { client: Client }) {
  const { expiry_interval: expiry, keepalive, congestion, inflight_limited_by: limit } = client;
  // These counters belong to a connection, so an offline client has none.
  const traffic = (received: string, sent: string) => (client.connected ? t("client.in_out", { received, sent }) : "–");
  return (
    <>
      {client.is_link ? <Notice tone="off">{t("client.is_link")}</Notice> : null}
      {congestion ? <Notice tone={congestion === "full" ? "bad" : "warn"}>{t(`congestion.${congestion}.advice`)}</Notice> : null}
      {limit ? <Notice tone="off">{t(`congestion.window.${limit}`)}</Notice> : null}
      <div class="grid overview">
        <Card title={t("client.connection")}>
          <Facts
            items={[
              [t("client.protocol"), VERSIONS[client.proto_ver ?? 0] ?? "–"],
              [t("clients.since"), client.connected ? <When at={client.connected_at} /> : t("clients.offline")],
              [t("clients.address"), addressOf(client)],
              [t("client.listener"), client.listener ?? "–"],
              [t("client.keepalive"), !client.connected ? "–" : keepalive ? `${keepalive} ${t("unit.s")}` : t("choice.false")],
              [t("measure.messages"), traffic(showCount(client.recv_msg), showCount(client.send_msg))],
              [t("measure.bytes"), traffic(showBytes(client.recv_oct), showBytes(client.send_oct))],
              [t("measure.reconnects"), client.reconnects],
            ]}
          />
        </Card>
        <Card title={t("client.session")}>
          <Facts
            items={[
              [t("form.username"), client.username ?? "–"],
              [t("node"), nodeOf(client)],
              [t("client.queued"), client.spilled_cnt ? t("client.spilled", { count: queued(client), disk: client.spilled_cnt }) : queued(client)],
              [t("client.inflight"), client.inflight_cnt ?? "–"],
              [t("client.window"), client.inflight_max ?? "–"],
              [t("measure.drops"), client.mqueue_dropped],
              [t("expires"), expiry === undefined ? t("never") : expiry === 0 ? t("client.expiry.now") : t("client.expiry.after", { time: showDuration(expiry * 1000) })],
            ]}
          />
        </Card>
      </div>
    </>
  );
}

function Subscriptions({ id, count }: { id: string; count: number }) {
  const polled = usePoll((signal) => api.subscriptions({ limit: SUBSCRIPTIONS_MAX, clientid: id }, { signal }), 5000, [id]);
  const all = <a href={at(`/subscriptions?by=clientid&search=${encodeURIComponent(id)}`)}>{t("events.all", { count })}</a>;
  return (
    <Card title={t("menu.subscriptions")} actions={count > SUBSCRIPTIONS_MAX ? all : null}>
      <Table
        label={t("menu.subscriptions")}
        rows={polled.value?.data}
        source={polled}
        none={t("subscriptions.none")}
        columns={[
          [t("routes.filter"), (row) => <code>{row.topic}</code>],
          ["QoS", (row) => row.qos],
          [t("subscriptions.options"), flags],
        ]}
      />
    </Card>
  );
}

function Denied({ client }: { client: Client }) {
  const who = { clientid: client.clientid, username: client.username ?? "", ip_address: client.ip_address ?? "", listener: client.listener ?? "" };
  return (
    <Card title={t("client.denied")} note={t("client.denied.note")}>
      <Table
        label={t("client.denied")}
        rows={client.denied ?? []}
        none={t("client.denied.none")}
        columns={[
          [t("action"), (row) => word("action", row.action)],
          [t("form.topic"), (row) => <code>{row.topic}</code>],
          [t("alarms.cause"), (row) => row.reason],
          [t("client.denied.count"), (row) => row.count],
          [t("client.denied.last"), (row) => <When at={row.at} />],
          [t("menu.rules"), ({ action, topic }) => <a href={at(`/rules?${new URLSearchParams({ ...who, action, topic })}`)}>{t("check.run")}</a>],
        ]}
      />
    </Card>
  );
}
