/** The description and advice for each reason code of a link's `region` settings. */
export const REGION_REASONS = {
  region_unsupported: {
    en: ["The remote does not support regions, so this is a plain link.", "Upgrade all nodes of the remote to SpanMQ 0.5.0 or later, or remove region from the link."],
    zh: ["远程不支持区域功能，因此这是一个普通连接。", "请将远程的所有节点升级到 SpanMQ 0.5.0 或更高版本，或从连接中移除 region。"],
  },
  region_mismatch: {
    en: ["The two halves of the link have different region settings, and only what both have takes effect.", "Give both halves of the link the same region.clients and region.logins_from."],
    zh: ["连接两端的区域设置不一致，只有两端都有的设置才会生效。", "请为连接的两端设置相同的 region.clients 和 region.logins_from。"],
  },
  region_interrupted: {
    en: ["Changes of logins, or the connections of selected clients, are not reaching the other region.", "The link tries again. Check its status in both clusters, and that both have a quorum."],
    zh: ["登录信息的变更或所选客户端的连接情况没有到达另一个区域。", "连接会自动重试。请检查它在两个集群中的状态，并确认两个集群都有多数节点在线。"],
  },
  logins_stale: {
    en: ["The copied logins have not been compared with their source lately, and may be outdated.", "Check the link's status at the source, and that its half has the same region.logins_from. If the source is lost, set region.logins_from to another cluster."],
    zh: ["复制的登录信息近期未与来源比对，可能已经过时。", "请在来源集群检查该连接的状态，并确认其 region.logins_from 相同。如果来源集群已丢失，请把 region.logins_from 改为另一个集群。"],
  },
  login_source_refused: {
    en: ["The source of the logins is new, or has been rebuilt, restored or recovered, so the copies are kept as they are.", "Check that the source has all users, rules and bans. To accept it, remove region.logins_from in the cluster that copies, and set it again a few seconds later; copies that the source lacks are then deleted."],
    zh: ["登录信息的来源集群是新集群，或已被重建、从备份恢复或经过 cluster recover，因此副本保持不变。", "请确认来源集群拥有全部用户、规则和黑名单。若要接受它，请在进行复制的集群中移除 region.logins_from，几秒后再重新设置；来源集群中没有的副本随后会被删除。"],
  },
  login_conflict: {
    en: ["Local users, rules or bans hide those of the source, or were written while this cluster was a source that could not share them.", "Delete the local ones to use those of the source, which appear within a minute. To keep one that the source lacks, save it again."],
    zh: ["本地的用户、规则或黑名单条目遮盖了来源集群中的同名记录，或是本集群作为来源时写入但未能共享的记录。", "删除本地记录即可使用来源集群的记录，它们会在一分钟内出现。若要保留来源集群中没有的记录，请重新保存它。"],
  },
  clientid_collision: {
    en: ["A selected client ID has different logins in the two regions, so both connections stay open.", "Give each device its own client ID and the same login in both regions, or narrow region.clients."],
    zh: ["某个所选客户端 ID 在两个区域使用了不同的登录身份，因此两个连接都保持打开。", "请为每台设备分配独立的客户端 ID，并在两个区域使用相同的登录身份，或缩小 region.clients 的范围。"],
  },
  status_not_synced: {
    en: ["A selected client's will has a retained topic that the link does not sync, so a region that the client leaves keeps its old status.", "Set retained = sync on both halves of the link, and include the status topics in their topics."],
    zh: ["某个所选客户端的遗嘱主题上有保留消息，但该连接不同步这个主题，因此客户端离开的区域会一直保留其旧状态。", "请在连接的两端设置 retained = sync，并把状态主题加入两端的 topics。"],
  },
} as const;
