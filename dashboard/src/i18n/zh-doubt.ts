/** 数据不完整或已过时的中文文本。 */
import type { enDoubt } from "./en-doubt";

export const zhDoubt: Record<keyof typeof enDoubt, string> = {
  "doubt.stale": "本节点无法联系集群的多数节点，显示的是最后已知的状态。",
  "doubt.quorum_lost": "请启动缺失的节点。",
  "doubt.cut_off": "其他节点可能仍在运行：请打开另一个节点。",
  "doubt.none": "未知：现有数据中没有条目，但数据不完整或已过时。",
  "doubt.outcome": "集群未确认，但操作可能已生效。请先检查再重试。",
  "health.unknown": "集群状态未知。",
  "health.cut_off": "本节点无法联系 {nodes} 个节点中的 {down} 个，它们可能仍在运行。",
  "history.gaps": "空缺处缺少已停止或已重启节点的采样。选择一个节点可查看它自己的数据。",
  "count.top": "排名前 {count} 的客户端",
  "count.top.of": "{total} 个客户端中的前 {count} 个",
  "trace.restarted": "{nodes} 在追踪开始后才启动，其上更早的步骤已丢失。",
  "trace.no_problems": "已记录的步骤中没有问题。",
  "trace.unconfirmed": "未收到 {names} 的确认",
  "test.outdated": "上次测试后设置已更改。",
  "spaces": "名称前后的空格",
  "spaces.remove": "去除",
  "spaces.keep": "保留为名称的一部分",
};
