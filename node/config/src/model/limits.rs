//! Limits that protect the node (L4–L10).

use std::time::Duration;

use crate::declare::{choice, settings};
use crate::types::{ByteSize, Lifetime, OrInfinity};

choice! {
    /// Which messages are dropped when a session's queue is full.
    pub enum SessionOverflow {
        DropOldest = "drop_oldest",
        DropNewest = "drop_newest",
    }
}

settings! {
    /// Limits that protect the node. Limits that EMQX also has are under `mqtt` and `retainer`.
    pub struct LimitsConfig {
        /// Maximum connections across all listeners. `infinity` means the file descriptor limit
        /// minus 256. Set it to cap the load on one node.
        "max_connections" => max_connections: OrInfinity<u32> = OrInfinity::Infinity,
        /// Maximum connections that are not authenticated yet. With HTTP or JWT logins, further
        /// ones wait in the listen backlog, and are refused once the limit has been reached for 5
        /// s. Raise it if clients are refused when many reconnect at once.
        "pending_connections" => pending_connections: u32 = 4_096 => 1..=u32::MAX,
        /// Maximum connections from one IP address. Consider it for a public listener, but note
        /// that many devices can share an address.
        "connections_per_address" => connections_per_address: OrInfinity<u32> = OrInfinity::Infinity,
        /// Maximum connections accepted per second across all listeners; further ones wait. Set it
        /// to smooth reconnect storms.
        "accept_rate" => accept_per_second: OrInfinity<u32> = OrInfinity::Infinity
            => OrInfinity::Finite(1)..=OrInfinity::Infinity,
        /// Idle time after which a client with keep-alive 0 is disconnected. Lower it to clean up
        /// dead connections sooner.
        "idle_connection" => idle_connection: Duration = Duration::from_secs(86_400),
        /// Maximum length of a topic or filter, in bytes. Lower it to restrict untrusted clients.
        "topic_bytes" => topic_bytes: u32 = 65_535 => 1..=65_535,
        /// Maximum filters in one SUBSCRIBE; a packet with more is refused whole (0x97). Raise it
        /// for clients that subscribe to more filters at once.
        "filters_per_subscribe" => filters_per_subscribe: u32 = 1_000 => 1..=65_535,
        /// Maximum bytes queued in memory per session; see also `mqtt.max_mqueue_len`. If unset, it
        /// is 8 MB for QoS 0 and for the part of a stored queue that is in memory. Other queues grow
        /// while the node has room.
        "session_memory_bytes" => session_memory: Option<ByteSize> = None,
        /// Maximum messages queued on disk per persistent session, in addition to those in memory.
        /// If unset, a queue grows beyond 100,000 while the node has room. Set it if older messages
        /// are useless.
        "session_stored_messages" => session_stored_messages: Option<u32> = None,
        /// Maximum bytes queued on disk per persistent session. If unset, a queue grows beyond 64 MB
        /// while the node has room.
        "session_stored_bytes" => session_stored: Option<ByteSize> = None,
        /// Percentage of the disk that all queues and link buffers may fill together. Beyond it, the
        /// largest gives way, but no queue below 72 MB and no buffer below 1 GB. They never get more
        /// than two thirds of the space that other files leave. Lower it on a shared disk.
        "backlog_disk_percent" => backlog_disk_percent: u8 = 50 => 0..=66,
        /// What happens when a session's queue, or the queue for an unreachable member, is full.
        /// `drop_oldest` drops the session's oldest messages and does not affect publishers.
        /// `drop_newest` refuses new messages with 0x97, and disconnects MQTT 3.1.1 publishers. Use
        /// it only if publishers must learn of the overflow: one abandoned session can block them
        /// all.
        "session_overflow" => session_overflow: SessionOverflow = SessionOverflow::DropOldest,
        /// Maximum size of a will payload; a CONNECT with a larger one is refused (0x97). Raise it
        /// if your clients need larger wills.
        "will_bytes" => will: ByteSize = ByteSize(64 << 10),
        /// Maximum session expiry; longer requests are shortened. Raise it for devices that stay
        /// offline longer, or lower it to remove abandoned sessions sooner. Only if it is set does
        /// it also apply to sites, and hold when the node is short of room.
        "session_expiry" => session_expiry: Lifetime = Lifetime::DEFAULT,
        /// Maximum message expiry; longer ones are shortened. Raise it if queued messages must
        /// survive longer outages. Only if it is set does it also apply to the queues of sites.
        "message_expiry" => message_expiry: Lifetime = Lifetime::DEFAULT,
        /// Maximum unsent output per connection. Writing pauses at a quarter of it, and further
        /// messages stay in the session's queue. Lower it to save memory with many slow clients.
        "output_buffer_bytes" => output_buffer: ByteSize = ByteSize(1 << 20),
        /// Memory available to the node. `infinity` means the limit of its container, or else the
        /// machine's memory. Set it if the node shares a machine or runs with systemd's
        /// `MemoryMax=`.
        "memory_bytes" => memory: OrInfinity<ByteSize> = OrInfinity::Infinity,
        /// Percentage of `memory_bytes` above which the node refuses publishes, and clients without
        /// queued messages. Lower it if the node runs out of memory before this protection acts.
        "memory_high_percent" => memory_high_percent: u8 = 75 => 1..=100,
        /// Disk space that new messages may not use, so that clients can still connect and fetch
        /// their queues. If unset, it is 2 % of the disk, between 64 MB and 1 GB, but at most a
        /// quarter. The size of the retained messages is added. `0` turns the reserve off.
        "disk_reserve_bytes" => disk_reserve: Option<ByteSize> = None,
        /// Maximum bytes that this node queues for each unreachable session home. A member can serve
        /// several homes. Beyond it, `session_overflow` applies, starting with the sessions that
        /// have the largest backlog. If unset, a queue for sessions without copies grows beyond
        /// 64 MB while the node has room.
        "peer_spool_bytes" => peer_spool: Option<ByteSize> = None
            => Some(ByteSize(1 << 20))..=Some(ByteSize(64 << 30)),
    }
}
