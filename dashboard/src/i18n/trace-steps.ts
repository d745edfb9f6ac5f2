/** The steps of a trace in Chinese. The server sends their English text. */
import type { TraceEvent } from "../api/traces";
import { fill, lang } from ".";

export const STEPS: Record<string, string> = {
  connected: "{client} 已连接",
  connect_refused: "{client} 的连接被拒绝",
  connect_failed: "{client} 未能连接",
  disconnected: "{client} 已断开",
  session_ended: "{client} 的会话已结束",
  will_delayed: "{client} 的遗嘱延迟发布",
  will_dropped: "{client} 的遗嘱未发布",
  subscribed: "{client} 已订阅",
  subscribe_refused: "{client} 的订阅被拒绝",
  unsubscribed: "{client} 已取消订阅",
  received: "收到 {client} 的消息",
  denied: "{client} 无权发布",
  refused: "已拒绝",
  retained: "已存为该主题的保留值",
  not_retained: "未存为该主题的保留值",
  not_sent: "未转发",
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

/** The causes of common/trace/src/cause.rs. */
export const CAUSES: Record<string, string> = {
  too_many_connections: "节点或监听器的连接数已达上限",
  too_many_pending: "尚未登录的连接过多",
  too_many_from_address: "该地址的连接数已达上限",
  socket_failed: "无法设置套接字",
  proxy_failed: "缺少有效的 PROXY 协议头",
  tls_failed: "TLS 握手失败",
  websocket_failed: "WebSocket 升级失败",
  no_connect: "未及时收到 CONNECT",
  bad_connect: "第一个报文不是有效的 CONNECT",
  closed_early: "客户端在 CONNACK 之前关闭了连接",
  normal: "客户端发送了 DISCONNECT",
  tcp_closed: "连接中断，未收到 DISCONNECT",
  ssl_closed: "TLS 连接中断，未收到 DISCONNECT",
  keepalive_timeout: "客户端静默的时间超过了心跳间隔或空闲超时的允许范围",
  takenover: "相同客户端 ID 的另一个连接接管了会话",
  changed_region: "客户端已连接到另一个区域",
  taken_over_clean: "相同客户端 ID 的另一个连接以新会话取代了它",
  kicked: "被管理员断开",
  banned: "客户端已被封禁",
  login_expired: "登录已过期",
  revoked: "证书已被吊销",
  not_authorized: "它发布了无权发布的消息",
  protocol_error: "它违反了 MQTT 或本服务器的规则",
  frame_too_large: "它发送的报文超过大小上限",
  quota_exceeded: "客户端不读取发给它的数据",
  v3_refusal: "MQTT 3 只能以断开连接来拒绝消息或订阅",
  link_refused: "其连接在本集群已停用、不属于它，或违反了连接协议",
  link_busy: "节点目前无法接收其集群连接的消息",
  server_shutting_down: "节点正在关闭",
  drained: "节点因维护而被排空",
  listener_changed: "重新加载配置改变了它的监听器",
  home_moves: "另一个节点正在接替本节点的工作",
  relay_closed: "中转该客户端的节点因排空、重新加载或关闭而断开了它",
  isolated: "节点与集群失去联系",
  internal_error: "服务器处理该客户端时出错，请查看日志",
  session_expired: "客户端离线的时间超过了会话过期间隔",
  session_deleted: "已被管理员删除",
  session_replaced: "该客户端 ID 已有新会话，或集群结束了此会话",
  suspended: "授权规则不再允许，订阅已暂停",
  resumed: "授权规则重新允许该订阅",
  will: "这是客户端的遗嘱消息",
  will_denied: "客户端无权发布它",
  will_cancelled: "客户端已恢复会话",
  will_handed_over: "节点与集群失去联系，遗嘱交由其余节点处理",
  cleared: "空消息删除了保留值",
  clear_hidden: "删除消息不会发给订阅者（retainer.stop_publish_clear_msg）",
  superseded: "该主题已有更新的保留值",
  retainer_off: "保留消息功能已关闭",
  retained_too_large: "超过保留消息的大小上限",
  retained_full: "保留消息的存储已满",
  not_synced: "其连接不同步保留消息",
  initial_known: "这是站点接入之前的值，本集群不需要它",
  low_memory: "节点内存不足",
  disk_full: "有磁盘只剩预留空间",
  busy: "有节点过载或无法写入磁盘",
  no_majority: "集群的多数节点未及时应答",
  unconfirmed: "有目的地未确认，消息可能已到达，也可能未到达",
  not_stored: "订阅者会收到它，但它未能被保留",
  some_queue_full: "途经的某个队列已满",
  unreadable: "无法解码",
  reserved: "只有服务器可以在 $SYS 下发布",
  control_character: "主题含有控制字符，会导致部分订阅者断开",
  too_many_unreleased: "客户端有太多 QoS 2 消息尚未发送 PUBREL",
  offline: "客户端未连接",
  queue_full: "队列已满",
  evicted: "队列已满，被较新的消息挤出",
  group_full: "共享订阅组所有成员的队列均已满",
  no_member: "共享订阅组中没有其他成员可以接收",
  expired: "消息已过期",
  too_large: "超过客户端的最大报文长度",
  lost: "无法从磁盘读取",
  moved: "会话已迁移",
  session_ended: "会话已结束",
  again: "重传",
  rejected: "客户端拒收了它",
  may_not_receive: "授权规则不允许该客户端接收此主题",
  parked: "消息留在队列中，直到授权规则重新允许该客户端接收此主题",
  reassigned: "会话已结束，消息退回共享订阅组",
  no_local: "其订阅不接收自己发布的消息",
  subscriber_left: "消息还在途中时订阅已结束",
  peer_queue_full: "发往订阅者所在节点的队列已满",
  peer_unreachable: "与订阅者所在节点的连接已断开，QoS 0 不会重发",
  peer_removed: "订阅者所在的节点已被移出集群",
  except_above: "上述情况除外",
  looped: "消息曾经过本集群",
  duplicate: "消息此前已到达",
  buffer_full: "连接的缓冲区已满",
  buffer_refused: "某个连接的缓冲区已满或无法写入",
  buffer_closed: "连接已删除，其缓冲区随之丢弃",
  replaced: "已被同一主题的新值替换",
  discarded: "已被管理员丢弃",
  given_up: "已放弃发送",
  not_wanted: "远端没有订阅者，或消息曾经过远端",
  no_transit: "它来自未开启中转的连接",
  paused: "连接已暂停",
  link_down: "连接已断开",
  link_disabled: "连接已停用",
  remote_disabled: "远端的对应连接已停用或不存在",
  volume_used_up: "连接的流量上限已用完",
  qos0: "QoS 0 没有确认",
  unanswered: "远端未确认",
  remote_unmatched: "远端没有订阅者收到它",
  unknown_link: "本集群没有这个连接",
  identity_mismatch: "发送方无权充当该连接的远端",
  bad_topic: "主题无效，或不允许经连接传输",
  old_retained: "这是远端在每次订阅时发送的旧保留值",
  link_filter: "本集群有订阅者，但连接的主题不包含它",
  not_listed: "连接的主题不包含它",
  no_subscriber: "本集群没有客户端订阅它",
};

/** The text for the kind of step, which for some kinds depends on what the step concerns. */
function what({ event, cause, clientid, link }: TraceEvent): string | undefined {
  if (event === "connect_failed" && !clientid) return "一个连接未能建立";
  if (event === "denied" && cause === "may_not_receive") return "拒绝投递给 {client}";
  if (event === "not_retained" && link) return "发往 {link} 时不带保留标志";
  if (event === "not_sent" && link) return "未发往 {link}";
  if (event === "not_sent" && clientid) return "未发给 {client}";
  if (event === "received" && link) return "经连接 {link} 收到";
  if (event === "dropped" && link) return "在连接 {link} 处丢弃";
  if (event === "dropped" && clientid) return "发给 {client} 时丢弃";
  if (event === "link_changed" && cause) return "连接 {link} 停止发送";
  if (event === "sent" && cause === "qos0") return "已发往 {link}";
  return Object.hasOwn(STEPS, event) ? STEPS[event] : undefined;
}

export function sayStep(step: TraceEvent): string {
  const text = lang.value === "zh" ? what(step) : undefined;
  if (text === undefined) return step.text;
  const cause = step.cause !== undefined && Object.hasOwn(CAUSES, step.cause) ? CAUSES[step.cause] : step.cause;
  const parts = [fill(text, { client: step.clientid ?? "", link: step.link ?? "" }), cause, step.detail];
  return parts.filter(Boolean).join("：") + (step.ends_trace ? "；追踪不在远端继续" : "");
}
