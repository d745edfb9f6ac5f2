/** The texts of alarms. */
import type { Alarm } from "../api/types";
import { lang } from "./index";
import { describe, REASONS } from "./reasons";

/** Translations of node alarms (raft/state/src/alarms/kind.rs), which the server reports in English. */
export const ALARMS: Record<string, string> = {
  session_queue_full: "会话队列已满，消息被丢弃或拒绝：有客户端离线或处理过慢太久，其队列已达到限额或节点空间已用尽。",
  cluster_link_site_absent: "有站点长时间未连接：请在“站点”页面查看，并检查其线路和供电。",
  session_copies_missing: "持久会话的副本数量不足：请在概览页的“会话归属”中查看缺少的副本，并恢复或添加节点。",
  logins_lenient: "登录检查仍与升级前一样宽松：请写入告警所列的设置（strict_claims 或 mqtt.peer_cert_as_login），以启用相应检查或保持现状。",
  auth_service_failing: "认证或授权服务不可达、超时或返回了无效响应：具体服务和原因请查看日志。",
  control_characters: "有客户端发送了控制字符（例如换行符）：主题含此类字符的消息被拒绝，含此类字符的属性被移除。",
  retained_full: "保留消息被拒绝：请检查 retainer.max_payload_size 和 retainer.backend。",
  peer_queue_full: "发往其他成员的消息被拒绝：该成员失联太久，或 limits.peer_spool_bytes 过小。",
  peer_sessions_full: "其他成员上的会话正在丢失最旧的消息：该成员失联太久，已用尽本节点的空间或 limits.peer_spool_bytes。",
  connections_full: "连接被拒绝：请检查 limits.max_connections、pending_connections、connections_per_address 以及监听器的 max_connections。",
  worker_inbox_full: "需要路由的消息超出了本节点的处理能力。",
  member_unreachable: "该成员的集群端口没有应答：请重新启动它、修复网络，或将其移出集群。",
  member_path_broken: "该节点无法直连另一个成员，流量正经由第三个成员中转：请修复两者之间的网络或防火墙。spanmq cluster status 会列出这条路径。",
  node_slow: "该节点明显慢于多数节点，已让出其工作：请修复它的磁盘、CPU 限制或防火墙。节点日志会说明慢在何处。",
  cluster_overloaded: "该节点过慢，而转移它的工作无济于事：请增加 CPU、换用更快的磁盘或增加节点。",
  data_folder_restored: "该节点从数据目录的旧副本启动：它会从其他成员追上最新状态，但没有副本的会话已回到较旧的状态。",
  crl_unusable: "证书吊销列表缺失、被忽略或已过期：继续使用最后一份有效列表。地址和处理办法见节点日志。",
  certificate_expiring: "有证书已过期或将在 30 天内过期：请在“证书”页面查看，续期后重新加载节点。",
  sites_locked_out: "有站点或受邀集群固定的自签名证书不在本集群中：请恢复轮换之后的备份，或使用 --replace 重新邀请。名单见节点日志。",
  link_file: "该节点配置文件中对连接的修改尚未生效：连接已从该文件中移除而其他成员的文件中可能仍有，因此被暂停；或者修改被拒绝。详情见节点日志。",
  clock_skew: "该节点的系统时钟与领导者的相差超过 5 秒：请在所有成员上运行 NTP。",
  part_restarted: "节点的一个组件崩溃后已重新启动：请把日志中 panicked 之前的内容反馈给我们。",
  disk_filling: "磁盘即将写满：只剩预留空间时，必须保存的消息会被拒绝。请让积压最多的订阅者恢复消费、结束废弃的会话，或扩容磁盘。",
  disk_reserve_reached: "消息被拒绝：本节点或其镜像的磁盘只剩预留空间。告警 disk_filling 会列出最大的队列。",
  disk_full: "磁盘已满或读写失败：请腾出空间或检查磁盘。无法写入时，新客户端和必须保存的消息会被拒绝；无法读取时，排队的消息会等待；放不下快照的成员无法追上集群。",
  node_cut_off: "该节点没有租约，且无法排除多数节点正在脱离它运行：默认情况下，它不再确认 QoS 1 和 2 消息，并在 cluster.lost_after 之后断开所有客户端。请修复网络或启动其他成员；若网络正常，请检查它的磁盘和负载。",
  quorum_lost: "该节点已失去多数派，其他成员也不可能脱离它组成多数派：它拒绝新的连接和更改，默认继续为已连接的客户端服务。请启动缺失的成员；若它们仍在运行，请修复网络或防火墙。",
  sessions_left_behind: "有客户端留下了大量无人恢复的会话，可能每次连接都使用新的客户端 ID：请为这些客户端使用固定的 ID 或清除会话。",
  sessions_ended_early: "会话占满了节点的内存，长时间离线的客户端的会话被提前结束：请修复遗留会话的客户端，或增加内存或节点。",
  backlog_ending: "有积压将在数小时内达到上限，之后消息会被丢弃或拒绝：请让接收方恢复消费、调高相应限制，或增加磁盘和内存。名单见节点日志。",
  messages_lost: "最近五分钟内有已确认的消息丢失：涉及的会话、共享组或连接，以及数量和原因，请查看节点日志。",
  memory_high: "内存超过 limits.memory_high_percent：发布会被拒绝，没有排队消息的客户端也无法连接。",
};

/** Extracts the client IDs that an alarm about full queues lists. */
function fullQueues(details: Record<string, unknown> | undefined): string {
  const queues = details?.["queues"];
  if (!Array.isArray(queues)) return "";
  const said = queues.map(({ node, sessions, count }: { node: string; sessions: string[]; count: number }) => {
    const more = count > sessions.length ? `等 ${count} 个会话` : "";
    return `${node}：${sessions.join("、")}${more}`;
  });
  return `（${said.join("；")}）`;
}

const alarmText = (alarm: Alarm) => (alarm.message ?? "").replace(/^resource down: /, "");

/** The reason that the alarm of a link carries. */
export function alarmReason(alarm: Alarm): string | undefined {
  return Object.entries(REASONS).find(([, entry]) => alarmText(alarm).startsWith(entry.en[0]))?.[0];
}

/** An alarm in the user's language. Those of links carry a reason. */
export function sayAlarm(alarm: Alarm): string {
  const message = alarmText(alarm);
  if (lang.value === "zh" && ALARMS[alarm.name]) return `${ALARMS[alarm.name]}${fullQueues(alarm.details)}`;
  const [kind = "", site] = alarm.name.split(":");
  if (lang.value === "zh" && kind === "cluster_link_site_absent") return `${ALARMS[kind]}（${site}）`;
  const code = alarmReason(alarm);
  return code ? describe({ code, message }).sentence : message;
}
