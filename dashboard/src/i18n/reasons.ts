/**
 * The description and advice for each reason code of linking/protocol/src/reason. The English UI
 * shows the server's text, which has more detail. It uses these texts only if the server sent just
 * the code; the Chinese UI always uses them.
 */
import type { Link, Reason } from "../api/types";
import { pasteOf } from "../model/counterpart";
import { withLabels } from "./controls";
import { fill, lang, type Lang } from "./index";
import { detailAdvice } from "./reasons-detail";
import { REGION_REASONS } from "./reasons-region";
import { SINK_REASONS } from "./reasons-sink";

type Entry = { en: readonly [string, string?]; zh: readonly [string, string?] };

export const REASONS: Record<string, Entry> = {
  ...REGION_REASONS,
  ...SINK_REASONS,
  name_not_found: {
    en: ["The host name of the remote cluster cannot be resolved.", "Check the host in the server address and the DNS configuration of this node."],
    zh: ["无法解析远程集群的主机名。", "请检查服务器地址 {server} 中的主机名，以及本节点的域名解析。"],
  },
  connection_refused: {
    en: ["The remote host refuses TCP connections on this port.", "Check that the remote listens at {server}."],
    zh: ["远程主机拒绝该端口的 TCP 连接。", "请确认 {remote} 正在 {server} 上监听，且端口正确。"],
  },
  connect_timeout: {
    en: ["The remote did not answer the connection attempt in time.", "Check routes and firewalls between this node and {server}."],
    zh: ["远程集群未及时响应连接请求。", "请检查本节点到 {server} 之间的路由和防火墙。"],
  },
  unreachable: {
    en: ["There is no network path to the remote host.", "Check routes and firewalls between this node and {server}."],
    zh: ["没有到远程主机的网络路径。", "请检查本节点到 {server} 之间的路由和防火墙。"],
  },
  connection_lost: { en: ["The connection to the remote was lost."], zh: ["与远程集群的连接中断，正在自动重连。"] },
  keep_alive_timeout: { en: ["The remote stopped answering pings."], zh: ["远程集群不再响应心跳，正在自动重连。"] },
  tls_untrusted: {
    en: ["The certificate of the remote is not signed by a trusted authority.", "Set the CA certificate that signed the remote's certificate."],
    zh: ["远程集群的证书不是由受信任的机构签发的。", "请在“CA 证书”中填写签发远程证书的机构证书。"],
  },
  tls_name_mismatch: {
    en: ["The certificate of the remote is for another host name.", "Set SNI to a name in the remote's certificate."],
    zh: ["远程集群的证书属于另一个主机名。", "请把 SNI 设为证书中的名称，或在服务器地址中使用该名称。"],
  },
  tls_version_1: {
    en: ["The certificate of the remote uses X.509 version 1, which cannot be verified.", "Reissue the remote's certificate with extensions: openssl x509 -req … -extfile FILE."],
    zh: ["远程集群的证书是 X.509 第 1 版，无法验证。", "请重新签发带扩展的远程证书：openssl x509 -req … -extfile FILE，FILE 中写明 subjectAltName=DNS:主机名。"],
  },
  tls_no_names: {
    en: ["The certificate of the remote names no host: it has no subjectAltName.", "Reissue the remote's certificate with subjectAltName, or set SNI to disable."],
    zh: ["远程集群的证书没有写明主机名（缺少 subjectAltName）。", "请重新签发带 subjectAltName 的远程证书，或把 SNI 设为 disable，只验证签发机构。"],
  },
  tls_expired: {
    en: ["The certificate of the remote is expired or not yet valid.", "Renew the remote's certificate, and compare the clocks of both sides."],
    zh: ["远程集群的证书已过期或尚未生效。", "请更新远程证书，并核对两侧时钟。"],
  },
  tls_client_certificate: {
    en: ["The remote asks for a client certificate, or refuses ours.", "Set a certificate and key that the remote trusts."],
    zh: ["远程集群要求客户端证书，或拒绝了我们的证书。", "请设置远程集群信任的 TLS 证书和密钥。"],
  },
  tls_failed: {
    en: ["The TLS handshake failed.", "Compare TLS versions and ciphers of both sides."],
    zh: ["TLS 握手失败。", "请核对两侧的 TLS 版本和加密套件。"],
  },
  not_tls: {
    en: ["The remote port does not speak TLS.", "Use the TLS port of the remote, or switch TLS off."],
    zh: ["远程端口不支持 TLS。", "请使用远程集群的 TLS 端口，或关闭 TLS。"],
  },
  local_tls_files: {
    en: ["A certificate or key file of the link cannot be read.", "Check that the files exist on every node and are readable."],
    zh: ["无法读取该连接的证书或密钥文件。", "请确认这些文件在每个节点上都存在且可读。"],
  },
  secret_unreadable: {
    en: ["A file with a secret of the link cannot be read.", "Check that each file://… path in the link's settings exists on every node and is readable."],
    zh: ["无法读取存放该连接的密码或密钥的文件。", "请确认连接设置中每个 file:// 指向的文件在每个节点上都存在且可读。"],
  },
  login_refused: {
    en: ["The remote refuses the user name or password.", "Check user name and password of the link."],
    zh: ["远程集群拒绝了用户名或密码。", "请检查用户名和密码；远程集群须允许以 {clientid} 开头的客户端 ID 登录。"],
  },
  client_id_refused: {
    en: ["The remote refuses the client id of the link.", "Choose another client id prefix."],
    zh: ["远程集群拒绝了该连接的客户端 ID。", "请更换客户端 ID 前缀。"],
  },
  banned: {
    en: ["The remote has banned this client or address.", "Remove the ban at the remote."],
    zh: ["远程集群已封禁该客户端或地址。", "请在远程集群解除封禁。"],
  },
  peer_not_mqtt5: {
    en: ["The remote port does not speak MQTT 5.", "Use a listener that speaks MQTT 5."],
    zh: ["远程端口不支持 MQTT 5。", "请把服务器地址指向支持 MQTT 5 的监听器。"],
  },
  server_busy: { en: ["The remote is busy or shutting down."], zh: ["远程集群繁忙或正在关闭，正在自动重试。"] },
  connect_refused: {
    en: ["The remote refuses the MQTT connection.", "See the log of the remote."],
    zh: ["远程集群拒绝了 MQTT 连接。", "请查看详情和远程集群的日志。"],
  },
  acl_denied: {
    en: ["The remote's access rules forbid the link's control topics.", "If you have just changed this link's user or certificate, wait 30 seconds. Otherwise, if the remote's link to this cluster has an inbound rule, that rule must match this link. If it has none, add an allow rule to the remote's acl.conf:"],
    zh: ["远程集群的访问规则禁止了集群连接的控制主题。", "若刚更换了该连接的用户或证书，请稍候：旧身份停止活动 30 秒后，远程才会接受新身份。否则请查看远程指向本集群的连接是否有入站规则：该规则须与本连接的用户、证书或客户端 ID 匹配。若没有入站规则，请把这一行加到远程集群的 acl.conf 中，放在所有拒绝规则之前（该连接须使用用户名或证书登录）："],
  },
  resp_subscription_denied: {
    en: ["The remote refuses the subscription to the link's response topic.", "Add an allow rule to the remote's acl.conf:"],
    zh: ["远程集群拒绝订阅应答主题。", "请把这一行加到远程集群的 acl.conf 中，放在所有拒绝规则之前（该连接须使用用户名或证书登录）："],
  },
  unknown_cluster: {
    en: ["The remote has no link for the name of this cluster.", "Create a link named {local} at the remote:"],
    zh: ["远程集群没有以本集群名称命名的连接。", "请在 {remote} 上创建名为 {local} 的连接，例如使用以下内容："],
  },
  bad_remote_cluster_link_name: {
    en: ["The name of the remote cluster differs from the name of this link.", "Name this link exactly like the remote's cluster.name."],
    zh: ["远程集群的名称与该连接的名称不同。", "连接名称必须与远程集群的 cluster.name 完全一致；或把服务器地址改为正确的集群。"],
  },
  cluster_link_disabled: {
    en: ["The remote has a link for this cluster, but it is disabled.", "Enable the link {local} at the remote."],
    zh: ["远程集群有指向本集群的连接，但已停用。", "请在 {remote} 上启用连接 {local}。"],
  },
  remote_silent: {
    en: [
      "The remote accepts this link, but none of its nodes connects back to this cluster, so no messages or routes arrive from it.",
      "Check the status of the link {local} at the remote; it shows why that link cannot connect.",
    ],
    zh: [
      "远程集群接受本集群，但它的节点没有一个连到这里：它不发送消息，也不告知自己需要什么。",
      "请在 {remote} 上查看连接 {local} 的状态，那里会说明原因。它的服务器地址必须指向本集群的 MQTT 监听器，本集群的登录和访问规则也必须允许它接入。",
    ],
  },
  handshake_refused: {
    en: ["The remote refuses the link handshake.", "See the log of the remote."],
    zh: ["远程集群拒绝了连接握手。", "请查看详情和远程集群的日志。"],
  },
  handshake_timeout: {
    en: ["The remote did not answer the link handshake within 5 seconds.", "If this lasts, check in the remote's log that its cluster linking runs, and that its listener has no mountpoint. In EMQX, the link's server setting must be a single address."],
    zh: ["远程集群未在 5 秒内响应连接握手，正在自动重试。", "若持续如此，请在远程的日志中确认其集群连接功能正在运行，且监听器未设置挂载点（mountpoint）。在 EMQX 中，连接的服务器地址只能是单个地址。"],
  },
  protocol_error: {
    en: ["The remote sent data that violates the link protocol.", "Check that the remote is a compatible version."],
    zh: ["远程集群发送了不符合连接协议的数据。", "请确认远程集群版本兼容，并查看两侧日志。"],
  },
  remote_protocol_error: {
    en: ["The remote closed the connection because of a link protocol error.", "Check that the remote is a compatible version."],
    zh: ["远程集群因连接协议错误关闭了连接。", "请确认远程集群版本兼容，并查看两侧日志。"],
  },
  batch_refused: {
    en: ["The remote refuses a batch of routes.", "See the log of the remote."],
    zh: ["远程集群拒绝了一批路由。", "请查看详情和远程集群的日志。"],
  },
  batch_timeout: {
    en: ["The remote did not acknowledge a batch of routes in time."],
    zh: ["远程集群未及时确认一批路由，正在自动重试。"],
  },
  clientid_conflict: {
    en: ["Another client uses the client id of this link at the remote.", "Give each link its own client id prefix."],
    zh: ["远程集群上有其他客户端使用了相同的客户端 ID。", "两个集群使用了同一前缀 {clientid}：请为每个连接设置各自的客户端 ID 前缀。"],
  },
  quota_exceeded: {
    en: ["The remote's quota for this link is used up.", "Raise the quota at the remote, or send less."],
    zh: ["远程集群给该连接的配额已用完。", "请提高远程集群的配额，或减少发送量。"],
  },
  packet_too_large: {
    en: ["A message is larger than the remote accepts.", "Raise the packet limit of the remote's listener."],
    zh: ["有消息超过了远程集群接受的大小。", "请提高远程监听器的报文上限，或发布更小的消息。"],
  },
  unacked_too_long: {
    en: ["The remote left a forwarded message unacknowledged for too long."],
    zh: ["远程集群长时间未确认转发的消息，正在自动重连。"],
  },
  buffer_full: {
    en: ["The buffer of the link is full.", "Find out why the remote is slow or unreachable. For a larger buffer, raise its limit, and give the node the disk space or the memory for it."],
    zh: ["该连接的缓存已满。", "请查明远程缓慢或不可达的原因。若需要更大的缓存，请提高缓存上限，并为节点提供相应的磁盘空间或内存。"],
  },
  backlog_not_shrinking: {
    en: ["The backlog of the link does not shrink.", "The status message names the cause. Send less over this link, or remove the bottleneck; otherwise the buffer will fill up."],
    zh: ["该连接积压的消息没有减少。", "原因见详情。请减少经该连接发送的消息，或消除瓶颈，否则缓存将被占满。"],
  },
  backlog_stalled: {
    en: ["The link is connected, but its queued messages do not move.", "If the status message names another node, start that node or look at its status. If it names this node's disk, check that. Otherwise check the remote's load, disks and log, and any proxy between this node and the remote."],
    zh: ["连接已建立，但等待中的消息没有发出。", "如果详情中提到另一个节点，请启动该节点或查看其状态；如果提到本节点的磁盘，请检查该磁盘；否则请检查远程的负载、磁盘和日志，以及途经的代理。"],
  },
  messages_stuck: {
    en: ["The remote does not accept some messages, so they wait. Other messages are sent.", "Remove the cause at the remote, or discard these messages."],
    zh: ["远程不接受部分消息，这些消息正在等待，其他消息照常发送。", "请在远程排除原因，或丢弃这些消息。"],
  },
  volume_used_up: {
    en: ["The link has used up its data volume (cap.volume). Only exempt classes are sent; other messages stay queued.", "Wait until the volume resets with the next period, or raise cap.volume."],
    zh: ["该连接已用完流量限额。只发送豁免的类别，其余消息等待。", "请等待下一个周期，或提高流量限额。"],
  },
  single_address: {
    en: ["The link has only one address of a remote with several nodes, so it fails whenever that node is down.", "List the addresses of all the remote's nodes in the link's server setting, separated by commas. If {server} is a load balancer, no action is needed."],
    zh: ["远程有多个节点，而该连接只有其中一个地址；该节点停机时连接就会中断。", "请在服务器地址中列出远程所有节点的地址，以逗号分隔。若 {server} 是负载均衡器，则无需处理。"],
  },
  buffer_unusable: {
    en: ["The buffer of the link cannot be opened on this node; QoS 1 and 2 messages for it are refused.", "Repair the folder named in the status message, or move it away. The link retries every second."],
    zh: ["本节点无法打开该连接的缓存，发往该连接的 QoS 1 和 2 消息会被拒绝。", "请根据详情修复或移走其中提到的目录，连接每秒会重试一次。"],
  },
  link_unconfirmed: {
    en: ["The remote does not permit the check of its half of the link, so messages would be lost if that half were disabled.", "Let the remote accept one more connection from each node, with a client ID that begins with {clientid} and the same access to $LINK/# as the others."],
    zh: ["远程集群不允许检查其一侧的连接；如果该侧被禁用，消息将会丢失。", "请让远程集群额外接受每个节点的一个连接：其客户端 ID 以 {clientid} 开头，并与其他连接一样可以访问 $LINK/#。"],
  },
  clock_skew: {
    en: ["The clocks of this node and of the remote differ.", "Synchronize the clocks of both clusters, for example with NTP. Message expiry across the link depends on both clocks."],
    zh: ["本节点与远程集群的时钟不一致。", "请在两个集群的节点上启用时间同步服务：跨集群消息的过期时间按双方时钟计算。"],
  },
  session_ended: { en: ["The remote ended the connection."], zh: ["远程集群结束了连接，正在自动重连。"] },
  peer_not_bound: {
    en: ["The link has no inbound rule, so the first client that claimed to be the remote is trusted as the remote.", "Add an inbound rule to the link:"],
    zh: ["远程集群的身份未固定：最先以其名义接入的客户端占用了该名称。", "请为该连接添加入站规则："],
  },
  identity_mismatch: {
    en: ["An unauthorized client claims to be the remote cluster.", "Identify the client in the status message. If it is legitimate, allow it in the link's inbound rule."],
    zh: ["有未授权的客户端冒用远程集群的名称。", "请查明该客户端身份；若属正常，请在该连接的入站规则中写明它。"],
  },
  tls_verify_none: {
    en: ["The certificate of the remote is not verified.", "Switch TLS verify on and set the CA certificate."],
    zh: ["未验证远程集群的证书。", "请开启“验证服务器证书”并填写 CA 证书。"],
  },
  sync_overflow: {
    en: ["Too many route changes accumulated while the remote was unreachable; all routes are sent again."],
    zh: ["远程集群离线期间路由变更积压过多，正在重新同步。"],
  },
  no_quorum: {
    en: ["This cluster has no quorum and cannot store what the remote sends.", "Restart or reconnect nodes of this cluster until a majority of its voting members is available."],
    zh: ["本集群没有多数派，无法保存远程集群发来的内容。", "请恢复足够多的节点。"],
  },
  cluster_busy: {
    en: ["This cluster has a quorum, but cannot store what the remote sends for now.", "Check this cluster's alarms for a full disk, a slow node or overload."],
    zh: ["本集群有多数派，但暂时无法保存远程集群发来的内容。", "请查看本集群是否有磁盘已满、节点过慢或过载的告警。"],
  },
  delivery_timeout: {
    en: ["This cluster did not store the remote's messages in time, so the link reconnects.", "Check whether a disk of this cluster is slow, and whether all its nodes are reachable."],
    zh: ["本集群未能及时保存远程发来的消息，正在重连。", "请检查本集群的磁盘是否过慢，以及所有节点是否可达。"],
  },
  node_unreachable: {
    en: ["This node did not answer.", "Check that this node is running and that its cluster port is reachable."],
    zh: ["该节点没有应答。", "请检查该节点及其集群端口。"],
  },
  disabled: { en: ["The link is disabled here.", "Enable the link."], zh: ["该连接在本集群已停用。", "请启用该连接。"] },
  paused: {
    en: ["The link is paused here: messages are buffered, not sent.", "Resume the link."],
    zh: ["该连接在本集群已暂停：消息被缓存，不发送。", "请恢复该连接。"],
  },
  not_mqtt: {
    en: ["The remote port accepts none of the MQTT versions that the link may use.", "Check the port, mqtt.version, and whether the listener expects TLS (ssl.enable) or WebSocket (mqtt.websocket_path)."],
    zh: ["远程端口不接受该连接可用的任何 MQTT 版本。", "请检查端口、MQTT 版本，以及监听器是否要求 TLS 或 WebSocket。"],
  },
  websocket_refused: {
    en: ["The remote refuses the WebSocket upgrade.", "Check mqtt.websocket_path and ssl.enable, and that the link's server setting points to a WebSocket listener."],
    zh: ["远程拒绝了 WebSocket 升级。", "请检查 WebSocket 路径和 TLS 设置，并确认该地址是 WebSocket 监听器。"],
  },
  loop_risk: {
    en: ["The remote supports neither MQTT 5 nor the bridge bit, so it would send the link's own messages back.", "Change the link's `topics` or `send` filters so that no topic matches both."],
    zh: ["远程既不支持 MQTT 5，也不支持桥接标志，会把该连接发出的消息再发回来。", "请修改接收或发送主题，使两者互不重叠。"],
  },
  publish_refused: {
    en: ["The remote refuses a message.", "Check that the remote's access rules allow the topics in `send`, and check its quotas and message size limit. If it does not support retained messages, set mqtt.retain = false."],
    zh: ["远程拒绝了消息。", "请检查远程的访问规则、配额和报文大小限制。若远程不支持保留消息，请关闭“发送保留标志”。"],
  },
  publish_unacknowledged: {
    en: ["The remote has received a message but does not acknowledge it.", "Check that the remote is healthy and, if it is a cluster, has its quorum. Then check its access rules and limits for this topic. Some brokers silently drop a refused message instead of acknowledging it."],
    zh: ["远程已收到一条消息，但始终未确认。", "请先确认远程运行正常（若为集群，多数节点须可用），再检查其对该主题的访问规则和限制：有些 Broker 会直接丢弃被拒绝的消息而不作应答。"],
  },
  remote_echoes: {
    en: ["The remote accepts the bridge bit, but sends the link's own messages back. The link drops these copies.", "Set mqtt.version = 5.0 if the remote supports it, or change the link's `topics` or `send` filters so that no topic matches both."],
    zh: ["远程接受了桥接标志，却仍回传该连接发出的消息。连接会丢弃这些副本。", "若远程支持，请将 MQTT 版本设为 5.0；或修改接收或发送主题，使两者互不重叠。"],
  },
  inbound_unusable: {
    en: ["A message from the remote was too large or malformed, and was dropped.", "Raise mqtt.max_packet_size in this cluster, or fix the client that publishes the message at the remote."],
    zh: ["来自远程的消息过大或格式错误，已丢弃。", "请调大本集群的 mqtt.max_packet_size，或修正远程的发布者。"],
  },
  subscription_denied: {
    en: ["The remote refuses a subscription, so its messages do not arrive.", "Allow the subscription in the remote's access rules, or narrow the link's `topics` filters. If the remote limits the number of subscriptions, lower mqtt.max_subscriptions."],
    zh: ["远程拒绝了订阅，相应消息无法到达。", "请在远程的访问规则中放行，或缩小主题范围。若远程限制订阅数，请调低“最大订阅数”。"],
  },
  subscriptions_widened: {
    en: ["The link cannot subscribe to each needed filter at the remote. It uses the broader filters of its topics setting instead, so it also receives unwanted messages.", "If the extra traffic matters, narrow the link's `topics` filters. Or fix the cause in the status message: raise mqtt.max_subscriptions and the remote's subscription limit, or allow the refused filter at the remote."],
    zh: ["该连接无法逐个订阅所需的过滤器，改为订阅完整的主题过滤器，无人需要的消息也会传来。", "若在意这部分流量，请缩小主题范围；或根据详情调高“最大订阅数”及远程的限制，或在远程放行该过滤器。"],
  },
  qos_downgraded: {
    en: ["The remote grants only QoS 0, so messages can be lost when the connection breaks.", "Allow QoS 1 at the remote."],
    zh: ["远程只允许 QoS 0，连接中断时消息可能丢失。", "请在远程允许 QoS 1。"],
  },
  retain_unavailable: {
    en: ["The remote does not support retained messages, so messages are sent to it without the retain flag.", "Enable retained messages at the remote, or set mqtt.retain = false to accept this and clear the warning."],
    zh: ["远程不支持保留消息，发送时将去掉保留标志。", "请在远程启用保留消息，或关闭“发送保留标志”。"],
  },
  session_shortened: {
    en: ["The remote keeps the session for less time than mqtt.session_expiry. Messages published there during a longer outage are lost.", "Raise the remote's session expiry limit, or lower mqtt.session_expiry to match."],
    zh: ["远程保存会话的时间短于所设的会话过期时间，更长的中断会丢失期间在远程发布的消息。", "请调高远程的会话过期上限，或相应调低本连接的设置。"],
  },
  session_lost: {
    en: ["The remote did not keep the session. Messages published there while the link was down are lost.", "Enable session persistence at the remote, and set mqtt.session_expiry to longer than the outages that you expect."],
    zh: ["远程未保存会话，连接中断期间在远程发布的消息已丢失。", "请在远程启用持久化，并使会话过期时间长于可能的中断。"],
  },
  clientid_shared: {
    en: ["The remote allows one session per login, regardless of the client id, so a second connection disconnects the link.", "To use retained = sync or run a full link test, configure the remote to use the client ID that each client sends (mosquitto: use_username_as_clientid false)."],
    zh: ["无论客户端 ID 是什么，远程只为该登录保留一个会话，第二个连接会挤掉本连接。", "若要同步保留消息或完整测试连接，请让远程使用客户端发送的 ID（mosquitto：use_username_as_clientid false）。"],
  },
  state_topic_refused: {
    en: ["The remote has not accepted the link's state message, so the link does not appear as connected there.", "Allow the link's user to publish retained messages to mqtt.state_topic at the remote. The link publishes its state again when it reconnects."],
    zh: ["远程未接受本连接的状态消息，因此在远程不会显示为已连接。", "请在远程允许该用户向 mqtt.state_topic 发布保留消息。连接会在重连时再次发布状态。"],
  },
  retained_sync_failed: {
    en: ["The retained messages could not be compared with the remote's.", "The status message names the cause. If the remote refuses the login or a subscription, allow the link's user to connect with the client ID {clientid}:retained and to subscribe to the link's `topics` filters."],
    zh: ["无法与远程比对保留消息。", "请查看详情。若远程拒绝登录或订阅，请允许该用户以客户端 ID {clientid}:retained 连接并订阅这些主题。"],
  },
  retained_sync_unconfirmed: {
    en: ["The remote is either busy or has no retained messages for some topics, so the local values are kept for now.", "Wait: the link asks again, and believes a silent remote after ten minutes. Any retained message at the remote that matches the link's `topics` avoids this wait."],
    zh: ["远程可能繁忙，也可能没有某些主题的保留消息，因此暂时保留本地的值。", "请等待：连接会再次询问，远程持续十分钟无应答后才视为没有这些消息。只要远程有一条匹配接收主题的保留消息，就无需等待。"],
  },
  retained_sync_incomplete: {
    en: ["The remote has left out some of its retained messages, so values may be missing here.", "Raise the remote's queue limit above its number of retained messages (mosquitto: max_queued_messages), or split the link's `topics` into narrower filters."],
    zh: ["远程遗漏了部分保留消息，本集群可能缺少一些值。", "请将远程的队列上限调到高于其保留消息数（mosquitto：max_queued_messages），或把主题拆分为范围更小的过滤器。"],
  },
  retained_wildcards_ignored: {
    en: ["The remote sends no retained messages for filters with wildcards, so only topics that are known here are synced.", "Add each retained topic to the link's `topics` by its full name, without wildcards."],
    zh: ["远程不为含通配符的过滤器发送保留消息，因此只同步本集群已知的主题。", "请在接收主题中逐个列出保留消息的主题名。"],
  },
  edit_needs_approval: {
    en: ["The hub asks for topics beyond this site's ceiling. That direction keeps its former filters until you approve.", "If the hub may use these topics, approve them. Otherwise ask its operator to take the edit back."],
    zh: ["中心要求的主题超出了本站点的上限。在您批准之前，该方向继续使用原有的过滤器。", "若允许中心使用这些主题，请批准；否则请让中心的管理员撤回修改。"],
  },
  retained_fetch_failed: {
    en: ["Retained messages could not be fetched from the remote, so new subscribers get the last known ones.", "The status message names the cause. If the remote refuses, set retained = follow on its half of a cluster link, or allow an MQTT link's user to subscribe to the filter."],
    zh: ["无法从远程获取保留消息，新订阅者将收到最后已知的值。", "请查看详情。若远程拒绝，请在集群连接的远程一侧设置 retained = follow，或允许 MQTT 连接的用户订阅该过滤器。"],
  },
  retained_not_synced: {
    en: ["Retained messages in this cluster match the link's topics, but the link does not sync retained messages.", "Live messages cross as usual. If subscribers should get the remote's retained messages, set retained = follow, or retained = sync if the remote is another broker; otherwise no action is needed."],
    zh: ["本集群有与该连接的主题匹配的保留消息，但该连接不同步保留消息。", "实时消息照常传输。若希望订阅者收到远程的保留消息，请设置 retained = follow；远程为其他代理时请设置 retained = sync；否则无需处理。"],
  },
  retained_sync_limited: {
    en: ["The remote does not mark live messages as retained, so retained messages are updated only by the periodic comparison.", "Use a remote that supports MQTT 5, or lower links.resync_interval to compare more often."],
    zh: ["远程不给实时消息加保留标志，保留消息只在每次比对时更新。", "请使用支持 MQTT 5 的远程，或调低 links.resync_interval。"],
  },
  invitation_expired: {
    en: ["The invitation expired before this site accepted it.", "Create a new token on the other side's Sites or Cluster Linking page, and accept it here."],
    zh: ["邀请在本站点接受之前已过期。", "请在对方的“站点”或“集群连接”页面生成新令牌，然后在此接受。"],
  },
  invitation_used: {
    en: ["The invitation was accepted by another site, or by this one before it lost its data.", "Create a new token on the other side's Sites or Cluster Linking page, and accept it here."],
    zh: ["邀请已被其他站点接受，或本站点接受后丢失了数据。", "请在对方的“站点”或“集群连接”页面生成新令牌，然后在此接受。"],
  },
  invitation_revoked: {
    en: ["The hub has revoked or replaced the invitation.", "Create a new token on the other side's Sites or Cluster Linking page, and accept it here."],
    zh: ["中心已撤销或更换该邀请。", "请在对方的“站点”或“集群连接”页面生成新令牌，然后在此接受。"],
  },
  invitation_of_other_cluster: {
    en: ["The cluster at this address does not know the invitation.", "Check the hub's address. If the hub was rebuilt, restore its backup. If that is done, the hub has revoked this site and must invite it again."],
    zh: ["此地址上的集群无法识别该邀请。", "请检查地址。若中心已重建，请恢复其备份；若已恢复，则本站点已被撤销，需要重新邀请。"],
  },
  send_narrowed: {
    en: ["Buffered messages were dropped, because their topics may no longer leave over this link.", "If these topics should still leave, add them to the link's `send`; otherwise no action is needed."],
    zh: ["部分缓存的消息已被丢弃，因为其主题不再允许通过该连接发送。", "若这些主题仍应发送，请把它们加入发送主题；否则无需处理。"],
  },
  remote_asks_for_more: {
    en: ["The remote asks for more than may leave."],
    zh: ["远程请求的主题超出了允许发送的范围。它只会收到发送主题所允许的消息；以 $ 开头的主题中，只有 $SYS/brokers/ 之外的 $SYS/ 会被发送。"],
  },
  send_unlimited: {
    en: ["The link has no send, so the invited cluster can ask for any topic."],
    zh: ["该连接未限制发送范围，受邀集群可以请求任意主题。请在设置中开启“限制发送范围”，并填写邀请中的主题。"],
  },
  reserved_topic: {
    en: ["Nothing arrives for a topic filter that begins with $."],
    zh: ["有主题过滤器以 $ 开头，不会收到任何消息，请将其删除。以 $ 开头的主题中，只有 $SYS/ 可以通过连接。"],
  },
  password_in_clear_text: {
    en: ["The link has a setting for TLS but no TLS, so it sends its password in clear text."],
    zh: ["该连接带有用于 TLS 的设置或端口，却未启用 TLS，因此密码以明文发送。请启用 TLS。"],
  },
  topic_has_comma: {
    en: ["A topic filter contains a comma, and counts as one filter.", "If several filters were meant, enter each on its own."],
    zh: ["某个主题过滤器含有逗号，将被视为一个过滤器。", "若本意是多个过滤器，请分别填写。"],
  },
  class_never_matches: {
    en: ["A traffic class gets no message.", "A message belongs to the first class that matches. Move the class up, and write its filters like the topics that are sent, without a prefix."],
    zh: ["有一个流量类别不会收到任何消息。", "消息属于第一个匹配的类别；请把它上移，并按发送主题的写法（不含前缀）填写过滤器。"],
  },
  live_first_ignored: {
    en: ["live_first has no effect on a class with latest."],
    zh: ["对于只保留最新值的类别，“新消息先于积压消息发送”不起作用。"],
  },
  on_demand_ignored: {
    en: ["mqtt.on_demand works only for a site that a hub has invited."],
    zh: ["mqtt.on_demand 只适用于受中心邀请的站点；该连接会发送所有匹配的消息。"],
  },
  topics_overlap: {
    en: ["Two topic filters overlap, so the remote may send a message twice.", "Use filters that do not overlap."],
    zh: ["两个主题过滤器互相重叠，远程可能重复发送同一条消息。", "请改用互不重叠的过滤器。"],
  },
  former_default: {
    en: ["A limit of this link equals the default of an earlier release.", "Unless you chose it, clear its field under Settings or, if it has none, run spanmq link lift."],
    zh: ["该连接的某项限制仍是早期版本的默认值。", "如果这不是您有意设置的，请在“设置”中清空该项；若没有该项，请运行 spanmq link lift。"],
  },
  starting: { en: ["The link is starting."], zh: ["该连接正在启动。"] },
};

/** Translations of the topic tester's explanation for each link. */
export const BECAUSE: Record<string, string> = {
  "of the topics that begin with $ only $SYS/ can leave the cluster": "以 $ 开头的主题中，只有 $SYS/ 可以离开本集群。",
  "of the topics that begin with $ only $SYS/ can enter the cluster": "以 $ 开头的主题中，只有 $SYS/ 可以进入本集群。",
  "the remote asked for it, but no filter of send matches": "远程集群需要此主题，但发送主题均不匹配。",
  "topics under $SYS/brokers/ stay in their cluster": "$SYS/brokers/ 下的主题不会离开本集群。",
  "the link is disabled here": "该连接在本集群已停用。",
  "it is not under the link's local_prefix": "该主题不在连接的本地前缀之下。",
  "no filter of send matches": "发送主题均不匹配。",
  "it matches send; the link is paused, so it is kept": "匹配发送主题；连接已暂停，消息会被缓存。",
  "it matches send; the link is down, so it is kept": "匹配发送主题；连接已断开，消息会被缓存。",
  "the hub has no subscriber, so it is sent only if it is retained": "匹配发送主题，但中心没有订阅者；只有保留消息会被发送。",
  "the remote has no subscriber, so it is sent only if it is retained": "远程没有订阅者，因此仅当它是保留消息时才发送",
  "no client here subscribes to it, so it comes only if it is retained": "本集群没有客户端订阅它，因此仅当它是保留消息时才会到达",
  "it matches send": "匹配发送主题。",
  "the remote has not told us any route yet": "远程集群尚未告知任何路由。",
  "no filter that the remote asked for matches": "远程集群请求的主题过滤器均不匹配。",
  "the remote asked for it; the link is paused, so it is kept": "远程集群需要此主题；连接已暂停，消息会被缓存。",
  "the remote asked for it; the link is down, so it is kept": "远程集群需要此主题；连接已断开，消息会被缓存。",
  "the remote asked for it and is silent now, so it is kept": "远程集群需要此主题但目前没有响应，消息会被缓存。",
  "the remote asked for it": "远程集群需要此主题。",
  "it has a subscriber here, but the link's topics exclude it": "本集群有订阅者，但连接的主题不包含它。",
  "the link's topics exclude it": "连接的主题不包含它。",
  "it has a subscriber here, and matches the link's topics": "本集群有订阅者，且匹配连接的主题。",
  "it matches the link's topics, and retained sync asks for all of them": "匹配连接的主题，保留消息同步会请求所有这些主题。",
  "it matches the link's topics, but no client here subscribes to it": "匹配连接的主题，但本集群没有客户端订阅它。",
  "the site has not accepted its invitation": "站点尚未接受邀请。",
  "the site's to_site excludes it": "发往站点的主题不包含它。",
  "no client at the site subscribes to it": "站点没有客户端订阅它。",
  "the site asked for it and is disconnected, so it is queued": "站点需要此主题但未连接，消息会排队。",
  "the site asked for it": "站点需要此主题。",
  "it has a subscriber here, but the site's from_site excludes it": "本集群有订阅者，但来自站点的主题不包含它。",
  "the site's from_site excludes it": "来自站点的主题不包含它。",
  "the site sends on demand, and no client here subscribes to it": "站点按需发送，而本集群没有客户端订阅它。",
  "it matches the site's from_site": "匹配来自站点的主题。",
};

export function because(text: string): string {
  const [cause = "", there] = text.split("; at the remote it is ");
  const chinese = (BECAUSE[cause] ?? cause) + (there ? `在远程的主题为 ${there}。` : "");
  return lang.value === "zh" ? chinese : `${withLabels(cause.charAt(0).toUpperCase() + cause.slice(1))}${text.slice(cause.length)}.`;
}

/** A sentence that says to run a command for a link. The web UI has its own advice for those reasons. */
const COMMAND = /[^.]*`spanmq link [^.]*\./;

export interface Description {
  sentence: string;
  advice: string;
  paste: string;
}

/** What to show for a reason, in the user's language. */
export function describe(reason: Reason, link?: Pick<Link, "name" | "server" | "clientid">, local = ""): Description {
  return describeIn(lang.value, reason, link, local);
}

export function describeIn(
  language: Lang,
  reason: Reason,
  link?: Pick<Link, "name" | "server" | "clientid">,
  local = "",
): Description {
  const { text, paste } = pasteOf(reason.advice);
  const entry = REASONS[reason.code];
  const own = entry?.[language];
  const template = detailAdvice(reason.code, reason.message)?.[language] ?? own?.[1] ?? "";
  const params = {
    server: link?.server ?? "",
    remote: link?.name ?? "",
    clientid: link?.clientid ?? "",
    local,
  };
  if (!own || (language === "en" && reason.message)) {
    const advice = reason.advice && !COMMAND.test(text) ? text : fill(template, params);
    // The server appends the detail after the first sentence.
    const message = reason.message.replace(/\. \((.*)\)$/, " ($1).").replace(COMMAND, "");
    return { sentence: withLabels(message || own?.[0] || reason.code), advice: withLabels(advice), paste };
  }
  const detail = entry && reason.message.startsWith(entry.en[0]) ? reason.message.slice(entry.en[0].length).trim() : "";
  return {
    sentence: withLabels(own[0]) + detail,
    advice: withLabels(fill(template, params)),
    paste,
  };
}
