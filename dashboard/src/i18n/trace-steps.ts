/** The steps of a trace in Chinese. The server sends their English text. */
import type { TraceEvent } from "../api/traces";
import { fill, lang } from ".";

export const STEPS: Record<string, string> = {
  connected: "{client} 已连接",
  connect_refused: "{client} 的连接被拒绝",
  disconnected: "{client} 已断开",
  subscribed: "{client} 已订阅",
  subscribe_refused: "{client} 的订阅被拒绝",
  unsubscribed: "{client} 已取消订阅",
  received: "收到 {client} 的消息",
  denied: "{client} 无权发布",
  refused: "已拒绝",
  no_subscriber: "本集群没有订阅者，也没有连接或站点需要它",
  forwarded: "已转发到订阅者所在的节点",
  queued: "已进入 {client} 的队列",
  delivered: "已投递给 {client}",
  acknowledged: "{client} 已确认",
  dropped: "已丢弃",
  buffered: "已进入连接 {link} 的缓冲区",
  link_changed: "连接 {link} 恢复发送",
  retrying: "{link} 未接受，消息已保留",
  sent: "远端 {link} 已确认",
  not_requested: "未向 {link} 请求",
};

export const CAUSES: Record<string, string> = {
  offline: "客户端未连接",
  queue_full: "队列已满",
  evicted: "队列已满，被较新的消息挤出",
  group_full: "共享订阅组所有成员的队列均已满",
  expired: "消息已过期",
  too_large: "超过客户端的最大报文长度",
  lost: "无法从磁盘读取",
  moved: "会话已迁移",
  again: "重传",
  may_not_receive: "授权规则不允许该客户端接收此主题",
  low_memory: "节点内存不足",
  looped: "消息曾经过本集群",
  duplicate: "消息此前已到达",
  buffer_full: "连接的缓冲区已满",
  replaced: "已被同一主题的新值替换",
  discarded: "已被管理员丢弃",
  given_up: "已放弃发送",
  not_wanted: "远端没有订阅者，或消息曾经过远端",
  paused: "连接已暂停",
  link_down: "连接已断开",
  link_disabled: "连接已停用",
  volume_used_up: "连接的流量上限已用完",
  qos0: "QoS 0 没有确认",
  link_filter: "本集群有订阅者，但连接的主题不包含它",
  not_listed: "连接的主题不包含它",
  no_subscriber: "本集群没有客户端订阅它",
};

/** The text for the kind of step, which for some kinds depends on what the step concerns. */
function what({ event, cause, clientid, link }: TraceEvent): string | undefined {
  if (event === "received" && link) return "经连接 {link} 收到";
  if (event === "dropped" && link) return "在连接 {link} 处丢弃";
  if (event === "dropped" && clientid) return "发给 {client} 时丢弃";
  if (event === "link_changed" && cause) return "连接 {link} 停止发送";
  if (event === "sent" && cause) return "已发往 {link}";
  return Object.hasOwn(STEPS, event) ? STEPS[event] : undefined;
}

export function sayStep(step: TraceEvent): string {
  const text = lang.value === "zh" ? what(step) : undefined;
  if (text === undefined) return step.text;
  const cause = step.cause !== undefined && Object.hasOwn(CAUSES, step.cause) ? CAUSES[step.cause] : step.cause;
  const parts = [fill(text, { client: step.clientid ?? "", link: step.link ?? "" }), cause, step.detail];
  return parts.filter(Boolean).join("：") + (step.ends_trace ? "；追踪不在远端继续" : "");
}
