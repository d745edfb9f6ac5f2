/**
 * Advice that depends on a reason's detail, as in linking/protocol/src/reason/advice.rs. The first
 * match replaces the general advice of its code.
 */
interface DetailAdvice {
  codes: readonly string[];
  /** Tested against the server's message, which has the detail in parentheses. */
  detail: RegExp;
  en: string;
  zh: string;
}

/** The reason code Topic Filter Invalid at the end of the detail. */
const INVALID_FILTER = / 0x8f\)/i;

const DETAIL_ADVICE: readonly DetailAdvice[] = [
  {
    codes: ["connect_timeout"],
    detail: /accepts the connection, but sends no CONNACK/,
    en: "Check that {server} is an MQTT listener, and check the remote's load and log. If it is a proxy, check the broker behind it.",
    zh: "请确认 {server} 是 MQTT 监听器，并检查远程的负载和日志。若它是代理，请检查其后的 Broker。",
  },
  {
    codes: ["connect_timeout", "unreachable"],
    detail: /which owns this link\)/,
    en: "Check routes and firewalls between the node in the status message and {server}. If other nodes reach the remote, drain that node to move the link.",
    zh: "请检查详情中的节点到 {server} 之间的路由和防火墙。若其他节点能访问远程，请排空该节点以迁移此连接。",
  },
  {
    codes: ["connection_lost"],
    detail: /\(closed before CONNACK\)/,
    en: "This often means that only one side uses TLS. Check whether the listener at {server} uses TLS, and set the link's ssl.enable to match. Otherwise, check the remote's log.",
    zh: "这通常是因为只有一侧使用了 TLS。请确认 {server} 上的监听器是否使用 TLS，并使该连接的 TLS 设置与之一致；否则请查看远程的日志。",
  },
  {
    codes: ["resp_subscription_denied"],
    detail: INVALID_FILTER,
    en: "The remote finds the topic filter invalid. Raise its limit on topic levels (mqtt.max_topic_levels) or topic length, so that it accepts $LINK/cluster/resp/{local}/NODE.",
    zh: "远程认为该主题过滤器无效。请调高其主题层级上限（mqtt.max_topic_levels）或主题长度上限，使其接受 $LINK/cluster/resp/{local}/NODE。",
  },
  {
    codes: ["subscription_denied"],
    detail: INVALID_FILTER,
    en: "The remote finds the topic filter invalid. Check its limits on topic levels and topic length, and which characters it allows; or change the link's `topics` or remote_prefix. Some brokers also answer so if their access rules deny the filter.",
    zh: "远程认为该主题过滤器无效。请检查其对主题层级、长度和字符的限制，或修改该连接的接收主题或远程前缀。有些 Broker 在访问规则拒绝该过滤器时也会这样应答。",
  },
];

export const detailAdvice = (code: string, message: string): DetailAdvice | undefined =>
  DETAIL_ADVICE.find(({ codes, detail }) => codes.includes(code) && detail.test(message));
