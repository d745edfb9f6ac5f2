//! Socket options, health checks and buffers (docs/linking.md).

use serde::{Deserialize, Serialize};

use super::{ByteSize, Classes, DurationOrInfinity, Span};

/// Socket options. An unset option keeps the operating system's default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TcpOpts {
    /// EMQX's `active_n` socket option. It is accepted for compatibility, but has no effect.
    pub active_n: Option<u32>,
    pub nodelay: Option<bool>,
    pub sndbuf: Option<ByteSize>,
    pub recbuf: Option<ByteSize>,
    /// Accepted and ignored: each read takes all the data that has arrived.
    pub buffer: Option<ByteSize>,
    pub keepalive: Option<bool>,
    /// Accepted and ignored: the output of one event-loop pass always goes out in a single write.
    pub delay_send: Option<bool>,
}

impl TcpOpts {
    /// Returns the fields that are set but have no effect, for a warning. `active_n` is left out,
    /// because ignoring it makes no noticeable difference (docs/linking.md).
    pub(super) fn ignored(&self) -> Vec<&'static str> {
        let set = [("buffer", self.buffer.is_some()), ("delay_send", self.delay_send.is_some())];
        set.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
    }
}

/// The `resource_opts` section, except `request_ttl` and `max_buffer_bytes`, which are stored in
/// [`BufferConfig`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceOpts {
    /// Accepted for compatibility with EMQX, but has no effect. 1…1024. Default: 16.
    pub worker_pool_size: u32,
    pub dispatch_strategy: DispatchStrategy,
    /// Interval between health checks, 1 ms…1 h. Default: 15 s.
    pub health_check_interval: Span,
    /// Accepted for compatibility with EMQX, but has no effect. Default: 0.
    pub health_check_interval_jitter: Span,
    /// Accepted for compatibility with EMQX, but has no effect. Default: 60 s.
    pub health_check_timeout: DurationOrInfinity,
    /// How long a create or update request waits for the link to start. Default: 5 s.
    pub start_timeout: Span,
    /// Accepted for compatibility with EMQX, but has no effect. Default: 100.
    pub inflight_window: u32,
    /// EMQX's `buffer_mode`. It is accepted and returned by the API, but has no effect;
    /// [`BufferConfig::mode`] applies instead.
    pub buffer_mode: HopBufferMode,
    /// This and the following fields are hidden options of EMQX. They are stored but have no
    /// effect.
    pub buffer_seg_bytes: Option<ByteSize>,
    pub resume_interval: Option<Span>,
    pub metrics_flush_interval: Option<Span>,
}

impl Default for ResourceOpts {
    fn default() -> Self {
        ResourceOpts {
            worker_pool_size: 16,
            dispatch_strategy: DispatchStrategy::PerClientId,
            health_check_interval: Span::from_ms(15_000),
            health_check_interval_jitter: Span::from_ms(0),
            health_check_timeout: DurationOrInfinity::Finite(Span::from_ms(60_000)),
            start_timeout: Span::from_ms(5_000),
            inflight_window: 100,
            buffer_mode: HopBufferMode::MemoryOnly,
            buffer_seg_bytes: None,
            resume_interval: None,
            metrics_flush_interval: None,
        }
    }
}

/// Whether a link compresses traffic to a SpanMQ remote and uses topic aliases with other brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Compression {
    /// Compress only up to a data rate that costs little CPU.
    #[default]
    Auto,
    Always,
    Off,
}

impl Compression {
    pub(super) const WORDS: [(&str, Self); 3] =
        [("auto", Self::Auto), ("always", Self::Always), ("off", Self::Off)];
}

/// How messages are distributed over a link's parallel forwarding connections. `Random` gives up
/// per-publisher order (W-31).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DispatchStrategy {
    #[serde(rename = "per_clientid")]
    PerClientId,
    Random,
}

/// `resource_opts.buffer_mode` of EMQX.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HopBufferMode {
    MemoryOnly,
    VolatileOffload,
}

/// Settings of the buffer in which each node queues a link's outgoing messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BufferConfig {
    /// Whether messages are buffered on disk or in memory. Default: disk.
    pub mode: BufferMode,
    /// Size limit of the buffer on disk, also set by `resource_opts.max_buffer_bytes`. Default:
    /// infinity, so that it grows while its node has room.
    pub disk_max_bytes: ByteSize,
    /// Size limit of the buffer in memory. Default: infinity, which in disk mode means 64 MB.
    pub memory_max_bytes: ByteSize,
    /// How long a message may stay buffered, also set by `resource_opts.request_ttl`. Default:
    /// infinity.
    pub max_age: DurationOrInfinity,
    /// What to do when the buffer is full. Default: drop the oldest message.
    pub overflow: Overflow,
    pub replay_rate: ReplayRate,
    /// The link's traffic classes (`classes`). Default: none.
    pub classes: Classes,
}

/// Limits how fast a link sends the messages that piled up in its buffer. The rate of newly
/// published messages is added to the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplayRate {
    /// Adaptive: the link's buffer shrinks at a fixed base rate plus the rate at which new messages
    /// arrive.
    #[default]
    Measured,
    /// The link's buffer shrinks by at most this many messages per second.
    Most(u32),
    /// No limit: as fast as the link allows.
    Infinity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BufferMode {
    Disk,
    Memory,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Overflow {
    DropOldest,
    DropNewest,
    /// Refuse QoS 1 and 2 messages with reason code 0x97. MQTT 3.1.1 clients are disconnected.
    RejectQos1,
}

impl Default for BufferConfig {
    fn default() -> Self {
        BufferConfig {
            mode: BufferMode::Disk,
            disk_max_bytes: ByteSize::infinity(),
            memory_max_bytes: ByteSize::infinity(),
            max_age: DurationOrInfinity::Infinity,
            overflow: Overflow::DropOldest,
            replay_rate: ReplayRate::Measured,
            classes: Classes::default(),
        }
    }
}
