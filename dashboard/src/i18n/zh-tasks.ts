/** 搜索、集群邀请及相关错误的中文文本，键与英文完全一致。 */
import type { enTasks } from "./en-tasks";

export const zhTasks: Record<keyof typeof enTasks, string> = {
  "search.none": "没有匹配的结果。",
  "search.address.bad": "请输入完整的 IP 地址。",
  "homes.rebalance": "重新均衡",
  "invited": "未完成的邀请",
  "invited.withdraw": "撤回",
  "invited.withdraw.text": "{name} 的令牌将失效。",
  "invited.renew.text": "旧令牌将失效，新令牌的设置不变。",
  "state.site.incomplete": "未完成",
  "invite.replace": "替换已有",
  "invite.replace.hint": "同名连接将中断，直到对方接受新令牌。",
  "error.invited.site": "该站点已被邀请。请使用其所在行的“更换令牌”。",
  "error.invited.cluster": "该集群已有邀请或连接。请开启“替换已有”。",
  "error.invited.accepted": "该集群已接受邀请，未做任何更改。",
  "error.no_tls": "本集群没有 TLS 监听器。请添加监听器，或填写 TLS 代理的地址并选择“TLS，其他 CA”，或选择“不加密”。",
  "error.no_root": "监听器的文件中没有根 CA。请选择“TLS，其他 CA”或“TLS，公共 CA”。",
  "error.untrusted": "证书不适用于 {0}：{1}。请更正地址；使用 TLS 代理时请选择“TLS，其他 CA”。",
  "error.link_name": "连接 {0} 已存在。请删除它，或填写其他“连接名称”。",
  "error.banned": "该封禁已存在。如需修改，请先删除。",
};
