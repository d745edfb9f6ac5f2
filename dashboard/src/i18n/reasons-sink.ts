/** The description and advice for each reason code of links to HTTP and Kafka. */
export const SINK_REASONS = {
  not_http: {
    en: ["The remote port does not speak HTTP/1.1, or does not match the URL's scheme (http or https).", "Check the port, and whether the URL must begin with https://."],
    zh: ["远程端口不支持 URL 所用协议方案下的 HTTP/1.1。", "请检查端口，以及 URL 是否应以 https:// 开头。"],
  },
  request_timeout: {
    en: ["The receiver did not answer a request in time. Messages stay queued.", "Make the receiver answer sooner, or raise the timeout."],
    zh: ["接收方未及时应答请求，消息正在等待。", "请让接收方先应答再处理耗时工作，或调大超时。"],
  },
  http_unavailable: {
    en: ["The receiver is temporarily unavailable. Messages stay queued.", "Check the receiver's log."],
    zh: ["接收方暂时无法接收消息，消息正在等待。", "请查看接收方的日志。对于永远不会接收的消息，它须返回 422，而不是 500。"],
  },
  http_denied: {
    en: ["The receiver refuses the credentials of the link. Messages stay queued.", "Check the login, the headers and the signing secret."],
    zh: ["接收方拒绝了该连接的凭据，消息正在等待。", "请检查用户名和密码、请求头以及签名密钥。"],
  },
  http_wrong_target: {
    en: ["The receiver does not accept this URL, method or content type. Messages stay queued.", "Check the path, the method and the content type."],
    zh: ["接收方不接受此 URL、请求方法或内容类型，消息正在等待。", "请检查 URL 的路径、请求方法和 content-type。"],
  },
  http_redirected: {
    en: ["The receiver answers with a redirect, which the link does not follow. Messages stay queued.", "Enter the final URL."],
    zh: ["接收方返回了重定向；连接不会跟随，消息正在等待。", "请填写最终的 URL。"],
  },
  kafka_unavailable: {
    en: ["Kafka is unreachable or temporarily not accepting records. Messages stay queued.", "This node must reach every address in advertised.listeners."],
    zh: ["无法连接 Kafka，或它暂时无法接收记录，消息正在等待。", "本节点必须能访问 advertised.listeners 中的每个地址，且 TLS 和用户名须与监听器一致。若 Kafka 响应缓慢，请调大超时。"],
  },
  sasl_refused: {
    en: ["Kafka refuses the user name, the password or the SASL mechanism.", "Check the username, the password and the mechanism."],
    zh: ["Kafka 拒绝了用户名、密码或 SASL 机制。", "请检查用户名、密码和 SASL 机制。"],
  },
  kafka_topic_missing: {
    en: ["The Kafka topic does not exist. Messages stay queued.", "Create the topic, or correct its name."],
    zh: ["Kafka 主题不存在，消息正在等待。", "请创建该主题，或更正其名称。"],
  },
  kafka_topic_denied: {
    en: ["Kafka does not allow the link to write to the topic. Messages stay queued.", "Allow the link's user to write to and describe the topic."],
    zh: ["Kafka 不允许该连接写入此主题，消息正在等待。", "请授予该用户对此主题的 Write 和 Describe 权限。"],
  },
  kafka_record_too_large: {
    en: ["A message is too large for Kafka.", "Raise the limit of the Kafka topic, and that of the link."],
    zh: ["有消息对 Kafka 来说过大。", "请调大 Kafka 主题的 max.message.bytes 和连接的最大记录大小；设置死信主题可保留这类消息。"],
  },
  message_refused: {
    en: ["The receiver refuses a message.", "Check the receiver's log. If it refuses all messages, check the URL's scheme and the client certificate."],
    zh: ["接收方拒绝了一条消息。", "请查看接收方的日志；如果所有消息都被拒绝，请检查 URL 的协议和客户端证书。设置死信主题可保留这类消息。"],
  },
  message_unsendable: {
    en: ["A message cannot be put into the format that the link sends.", "Change the publisher, or the link's template or prefixes."],
    zh: ["有消息无法转换为该连接发送的格式。", "请修改发布者，或该连接的模板或前缀；HTTP 和 Kafka 连接可设置死信主题来保留这类消息。"],
  },
  dead_letter_refused: {
    en: ["A dead letter was lost, because a subscriber of the dead-letter topic could not accept it.", "Read the dead letters sooner, or raise the limits of their subscriber."],
    zh: ["死信主题的订阅者无法接收一条死信，该死信已丢失。", "请及时读取死信，或调大其订阅者的队列和报文限制。"],
  },
} as const;
