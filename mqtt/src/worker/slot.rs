//! The sessions of one worker, and the connections of those whose clients are online.

mod detached;
mod memory;
mod narrowed;
mod portion;
mod residence;
mod suspended;
mod watch;

use std::collections::{HashSet, VecDeque};
use std::num::NonZeroU16;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use indexmap::IndexMap;
use memory::SlotMemory;
use narrowed::Narrowed;
use portion::Pacing;
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{FlowId, MessageId, Publisher, Session, SubscriptionOptions, Will};
use spanmq_topic::{Subscription, TopicName};
pub(super) use suspended::Mark;
use suspended::Suspended;

use super::dating::{ConnDates, Date};
use super::denial_log::LoggedDenials;
use super::mail::{HomeKey, SlotKey};
use super::output::Output;
use super::replay::{Corrections, Replays};
use crate::codec::{Encoder, Version};
use crate::net::listener::{ListenerState, Permit};
use crate::net::progress::Sampler;
use crate::net::socket::SocketState;
use crate::ports::{Action, Client, ControlPublish, LinkClient, Ruling, UserProperty};
use crate::query::Activity;
use crate::rate::PublishLimiter;
use crate::routing::table::Subscriber;

pub(crate) use detached::Detached;
pub(crate) use residence::{Buffer, Buffered, Residence};
pub(crate) use watch::{BacklogWatch, QueueDate};

/// The number of slots in a page.
const PAGE: usize = 1_024;

/// A session together with the worker's runtime state for it.
pub(crate) struct Slot {
    pub(crate) session: Session,
    pub(crate) client: Arc<Client>,
    pub(crate) conn: Option<Conn>,
    /// The name of the node to which the client is or was last connected: the relaying node, if there
    /// is one. `None` until the client connects to this slot.
    pub(crate) node: Option<Arc<str>>,
    /// The will of the current connection, or the delayed will of the previous one.
    pub(crate) will: Option<Box<Will>>,
    pub(crate) will_due: Option<Instant>,
    /// When the connection of a retained `will` ended.
    pub(crate) will_date: Option<Date>,
    pub(crate) ends_at: Option<Instant>,
    /// Whether the session is in the worker's list of sessions with output to send.
    pub(crate) dirty: bool,
    /// Whether the session has records in the store.
    pub(crate) journaled: bool,
    /// Whether a journal write failed, so that the stored session is incomplete.
    pub(crate) unsaved: bool,
    /// When a message was last dropped because the session's queue was full. Cleared when the queue
    /// has drained (see `partition::overflow`).
    pub(crate) full: Option<Instant>,
    pub(crate) backlog: Option<Box<BacklogWatch>>,
    /// The operations that were denied to the client since it last connected.
    pub(crate) denied: crate::worker::denied::Denied,
    pub(super) suspended: Option<Box<Suspended>>,
    /// Present if the rules deny some messages of a subscription.
    pub(super) narrowed: Option<Box<Narrowed>>,
    /// Retained messages that are still to be delivered.
    pub(super) replays: Option<Box<Replays>>,
    pub(super) corrections: Option<Box<Corrections>>,
    /// Number of messages dropped for this session. A crash resets it.
    pub(crate) dropped: u64,
    pub(crate) residence: Residence,
    /// Whether the session was restored from the journal of an earlier run.
    pub(crate) recovered: bool,
    /// Whether its client was connected when that run ended. Its expiry interval has then begun earlier
    /// than `ends_at` says, at a time that only the leader knows.
    pub(crate) was_cut_off: bool,
    /// Whether the client ID had a session, resumed or not, when its last connection began.
    pub(crate) has_returned: bool,
    /// The IDs of the messages that the session already had when it moved here, used to skip
    /// duplicates. These may still be in transit to this worker, even after the session has begun
    /// to move away again.
    pub(crate) seen: Option<HashSet<MessageId>>,
    /// Whether the session ends with its connection. Links learn the subscriptions of such sessions
    /// from the workers, because the directory does not store them. Fixed when the slot is created,
    /// although a DISCONNECT may end a persistent session.
    pub(crate) transient: bool,
    pub(super) memory: SlotMemory,
}

impl Slot {
    /// Whether the session has messages that its client has yet to receive or acknowledge.
    pub(crate) fn has_queue(&self) -> bool {
        let session = &self.session;
        session.inbox_messages() + session.spilled_messages() + session.in_flight() > 0
    }

    /// The session's connection, if it is still that with this number.
    #[inline]
    pub(crate) fn conn_numbered(&mut self, number: u64) -> Option<&mut Conn> {
        self.conn.as_mut().filter(|it| it.number == number)
    }

    /// The session's identity in the subscription table.
    pub(crate) fn subscriber(&self, key: SlotKey) -> Subscriber<'_> {
        Subscriber { slot: key.index, is_transient: self.transient, node: self.node.as_ref() }
    }

    /// Whether the replay of retained messages to this session can continue now. If the client is
    /// offline, the replay puts the messages into the session's queue.
    pub(super) fn can_replay(&self) -> bool {
        self.replays.as_ref().is_some_and(|replays| replays.can_continue(&self.session))
    }

    /// Whether the session can accept a message for a shared group. Checked before delivery is
    /// attempted, so that a message that then goes to another member is not counted as dropped.
    pub(super) fn has_room(&self) -> bool {
        self.session.is_persistent() || self.session.inbox_room() > 0
    }

    /// Creates a slot for a session without a connection.
    pub(crate) fn new(session: Session, client: Arc<Client>) -> Self {
        Self {
            transient: !session.is_persistent(),
            session,
            client,
            conn: None,
            node: None,
            will: None,
            will_due: None,
            will_date: None,
            ends_at: None,
            dirty: false,
            journaled: false,
            unsaved: false,
            full: None,
            backlog: None,
            denied: crate::worker::denied::Denied::default(),
            suspended: None,
            narrowed: None,
            replays: None,
            corrections: None,
            dropped: 0,
            residence: Residence::Resident,
            recovered: false,
            was_cut_off: false,
            has_returned: false,
            seen: None,
            memory: SlotMemory::default(),
        }
    }
}

/// The state of a client connection.
pub(crate) struct Conn {
    /// Connection number, unique in this run of the node.
    pub(crate) number: u64,
    /// The lane that orders this client's publishes, see [`super::lane_of`].
    pub(crate) lane: u64,
    pub(crate) output: Output,
    pub(crate) socket: Rc<SocketState>,
    pub(crate) encoder: Encoder,
    /// Whether the client is another broker's bridge, which forwards the publishes of its clients.
    pub(crate) is_bridge: bool,
    pub(crate) listener: Arc<ListenerState>,
    /// For a relayed connection, the name of the node that the client is connected to.
    pub(crate) via: Option<Arc<str>>,
    pub(crate) publisher: Publisher,
    pub(crate) mountpoint: Box<str>,
    pub(crate) keep_alive_s: u16,
    /// Keep-alive timeout: the connection is closed after this long without input.
    pub(crate) silence_max: Duration,
    /// Time of the last input, or of the last progress of a slow transfer.
    pub(crate) last_seen: Instant,
    /// Measures whether the TCP connection still transfers bytes. Set only while the connection is
    /// near a timeout or has output waiting.
    pub(super) sampler: Option<Box<Sampler>>,
    pub(crate) connected_at_ms: u64,
    pub(super) dates: ConnDates,
    /// Since when the write buffer has been full without progress. Sending pauses until it drains.
    pub(crate) stalled_since: Option<Instant>,
    /// Whether the next PUBLISH or SUBSCRIBE stays unread until an earlier one is answered.
    pub(crate) is_backpressured: bool,
    /// Number of consecutive scans of all connections during which that has been so.
    pub(super) backpressured_scans: u8,
    /// Set once PINGREQs have been searched behind a packet that stays unread.
    pub(super) ping_search: Option<Box<PingSearch>>,
    /// Number of filters whose SUBACK or UNSUBACK has not been sent.
    pub(crate) subacks_pending: usize,
    /// Total size of the connection's uncommitted Raft commands, for throttling.
    pub(super) proposed: usize,
    pub(super) limiter: Option<Box<PublishLimiter>>,
    /// Present if the client is a link or a bridge, which may send a backlog.
    pub(super) pacing: Option<Box<Pacing>>,
    /// Set while the connection is throttled. Dropping the sender wakes its task.
    pub(super) resume: Option<tokio::sync::oneshot::Sender<()>>,
    /// Decompression state, if this is a link's connection and this node told it that it may send
    /// compressed data.
    pub(super) inflow: Option<Box<Inflow>>,
    pub(super) activity: Activity,
    pub(super) clean_start: bool,
    /// Pending acknowledgements of QoS 1/2 publishes, in publish order [MQTT-4.6.0-2].
    pub(crate) answers: VecDeque<PendingAck>,
    /// The topic of the last PUBLISH, cached because most clients repeat it.
    pub(crate) last_topic: Option<TopicName>,
    /// Cached ACL result for `last_topic`: the allowed action and the ACL revision.
    pub(crate) allowed: Option<(Action, u64)>,
    /// Cached and pending results of an external authorization service, if one is configured.
    pub(super) lookups: Option<Box<Lookups>>,
    /// The client's identity as passed to the `linking` crate. Set when the client first publishes
    /// a control message of the link protocol.
    pub(crate) link: Option<Arc<LinkClient>>,
    /// The link protocol's control messages that this client published in this tick.
    pub(crate) control: Vec<ControlPublish>,
    /// For each entry in `control`, the ID of its pending acknowledgement, if it needs one. The IDs
    /// come back with the results of handling those messages.
    pub(crate) control_flows: Vec<Option<FlowId>>,
    /// User properties for PUBACKs that wait behind earlier ones, by packet ID. Usually empty.
    pub(crate) ack_properties: Vec<(u16, UserProperty)>,
    /// Whether a refusal that MQTT 3.x cannot report has scheduled a disconnect (see `v3_refusal`).
    pub(crate) v3_refused: bool,
    /// The denials that were already logged for this connection.
    pub(super) logged_denials: LoggedDenials,
    /// Counts the connection against the connection limits until it is dropped. A relayed
    /// connection is counted on the node that the client connected to.
    pub(crate) _permit: Option<Permit>,
}

/// The decompression state between a link's socket and the packet parser.
#[derive(Default)]
pub(crate) struct Inflow {
    /// `None` until the link's client has agreed to send compressed data.
    pub(super) decompressor: Option<spanmq_compress::Decompressor>,
    /// Decompressed bytes that have not been handled yet.
    pub(super) packets: Vec<u8>,
}

/// An acknowledgement to the client that waits behind earlier ones.
pub(crate) struct PendingAck {
    pub(crate) flow: FlowId,
    /// The packet type, packet ID and reason code of the acknowledgement; `None` until they are
    /// known. If they are known but have no packet type, nothing is sent.
    pub(crate) ready: Option<ReadyAck>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadyAck {
    pub(crate) packet: Option<u8>,
    pub(crate) id: NonZeroU16,
    pub(crate) code: ReasonCode,
}

/// The initial values of a new connection.
pub(crate) struct ConnStart {
    pub(crate) number: u64,
    pub(crate) lane: u64,
    pub(crate) output: Output,
    pub(crate) socket: Rc<SocketState>,
    pub(crate) encoder: Encoder,
    pub(crate) is_bridge: bool,
    pub(crate) listener: Arc<ListenerState>,
    pub(crate) via: Option<Arc<str>>,
    pub(crate) publisher: Publisher,
    pub(crate) mountpoint: Box<str>,
    pub(crate) keep_alive_s: u16,
    pub(crate) silence_max: Duration,
    pub(crate) permit: Option<Permit>,
}

impl Conn {
    pub(crate) fn new(start: ConnStart, now: Instant, dates: ConnDates) -> Self {
        Self {
            number: start.number,
            lane: start.lane,
            output: start.output,
            socket: start.socket,
            encoder: start.encoder,
            is_bridge: start.is_bridge,
            limiter: start.listener.publish_rates().map(|rates| PublishLimiter::new(rates, now)),
            listener: start.listener,
            via: start.via,
            publisher: start.publisher,
            mountpoint: start.mountpoint,
            clean_start: false,
            inflow: None,
            keep_alive_s: start.keep_alive_s,
            silence_max: start.silence_max,
            last_seen: now,
            sampler: None,
            connected_at_ms: crate::clock::expiry_clock_ms(),
            dates,
            stalled_since: None,
            is_backpressured: false,
            backpressured_scans: 0,
            ping_search: None,
            subacks_pending: 0,
            proposed: 0,
            pacing: None,
            resume: None,
            activity: Activity::default(),
            answers: VecDeque::new(),
            last_topic: None,
            allowed: None,
            lookups: None,
            link: None,
            control: Vec::new(),
            control_flows: Vec::new(),
            ack_properties: Vec::new(),
            v3_refused: false,
            logged_denials: LoggedDenials::default(),
            _permit: start.permit,
        }
    }

    pub(crate) fn version(&self) -> Version {
        self.encoder.version
    }
}

/// The session slots of a partition. A stale key is harmless, because its generation differs.
/// `slotmap` is not used because its keys hide the bare 32-bit index that the subscription table
/// needs.
#[cfg_attr(test, derive(Default))]
pub(crate) struct Slots {
    home: HomeKey,
    entries: Vec<SlotCell>,
    free: Vec<u32>,
}

#[derive(Default)]
struct SlotCell {
    generation: u32,
    slot: Option<Box<Slot>>,
}

impl Slots {
    pub(super) fn new(home: HomeKey) -> Self {
        Self { home, entries: Vec::new(), free: Vec::new() }
    }

    pub(crate) fn insert(&mut self, slot: Slot) -> SlotKey {
        let slot = Some(Box::new(slot));
        if let Some(index) = self.free.pop()
            && let Some(entry) = self.entries.get_mut(index as usize)
        {
            entry.slot = slot;
            return SlotKey { home: self.home, index, generation: entry.generation };
        }
        let index = u32::try_from(self.entries.len()).expect("fewer than 2^32 sessions");
        self.entries.push(SlotCell { generation: 0, slot });
        SlotKey { home: self.home, index, generation: 0 }
    }

    pub(crate) fn remove(&mut self, key: SlotKey) -> Option<Box<Slot>> {
        let entry = self.entries.get_mut(key.index as usize)?;
        if entry.generation != key.generation {
            return None;
        }
        let slot = entry.slot.take()?;
        entry.generation = entry.generation.wrapping_add(1);
        self.free.push(key.index);
        Some(slot)
    }

    pub(crate) fn get(&self, key: SlotKey) -> Option<&Slot> {
        let entry = self.entries.get(key.index as usize)?;
        entry.slot.as_deref().filter(|_| entry.generation == key.generation)
    }

    pub(crate) fn get_mut(&mut self, key: SlotKey) -> Option<&mut Slot> {
        let entry = self.entries.get_mut(key.index as usize)?;
        entry.slot.as_deref_mut().filter(|_| entry.generation == key.generation)
    }

    /// Looks up a slot without the generation check. Safe for indexes from the subscription table,
    /// because subscriptions are removed together with their session.
    #[inline]
    pub(super) fn at_index(&mut self, index: u32) -> Option<(SlotKey, &mut Slot)> {
        let entry = self.entries.get_mut(index as usize)?;
        Some((
            SlotKey { home: self.home, index, generation: entry.generation },
            entry.slot.as_deref_mut()?,
        ))
    }

    pub(crate) fn key_of(&self, index: u32) -> Option<SlotKey> {
        let entry = self.entries.get(index as usize)?;
        entry.slot.as_ref().map(|_| SlotKey {
            home: self.home,
            index,
            generation: entry.generation,
        })
    }

    /// One page of sessions, small enough to scan without delaying clients. `None` past the last.
    pub(crate) fn page(&self, page: usize) -> Option<impl Iterator<Item = (SlotKey, &Slot)>> {
        let entries = self.entries.chunks(PAGE).nth(page)?;
        Some(self.with_keys(page * PAGE, entries))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.entries.iter_mut().filter_map(|entry| entry.slot.as_deref_mut())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SlotKey, &Slot)> {
        self.with_keys(0, &self.entries)
    }

    /// The keys of the sessions that are `wanted`.
    pub(crate) fn keys(&self, mut wanted: impl FnMut(&Slot) -> bool) -> Vec<SlotKey> {
        self.iter().filter(|(_, slot)| wanted(slot)).map(|(key, _)| key).collect()
    }

    fn with_keys<'a>(
        &self,
        first: usize,
        entries: &'a [SlotCell],
    ) -> impl Iterator<Item = (SlotKey, &'a Slot)> + use<'a> {
        let home = self.home;
        (first as u32..).zip(entries).filter_map(move |(index, entry)| {
            Some((SlotKey { home, index, generation: entry.generation }, entry.slot.as_deref()?))
        })
    }
}

/// The subscriptions of a session, with their options.
pub(crate) type Subscriptions = Vec<(Subscription, SubscriptionOptions)>;

pub(crate) type Question = (Action, Arc<str>);

/// One connection's requests to the external authorization service.
#[derive(Default)]
pub(super) struct Lookups {
    /// The revision of the ACL at the time that the results in `rulings` were obtained.
    pub(super) revision: u64,
    /// Cached authorization results with their arrival times, oldest first.
    pub(super) rulings: IndexMap<Question, (Ruling, Instant)>,
    /// The authorization requests that the next packet waits for.
    pub(super) open: Vec<Question>,
    /// Whether the authorization service has answered all requests for the next packet. That packet
    /// then uses the answers, even those that must not be cached for later packets.
    pub(super) is_answered: bool,
}

impl Lookups {
    pub(super) fn is_waiting(&self) -> bool {
        !self.open.is_empty()
    }
}

/// The search for PINGREQs behind a packet that stays unread (see `pings`).
pub(super) struct PingSearch {
    /// Number of PINGREQs in the read buffer that were already answered.
    pub(super) answered: usize,
    /// When to scan the read buffer next. It lasts from one wait to the next, because many short
    /// waits would otherwise leave pings unanswered.
    pub(super) next_at: Instant,
}

/// What the connection's task does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for more bytes.
    Read,
    /// The write buffer is full: stop reading until it has drained.
    Drain,
    /// The client has reached its limit of unacknowledged requests: stop reading until one is
    /// answered.
    Full,
    /// As `Full` or `Pause`, but for so long that the PINGREQs behind the next packet must be answered.
    Stuck,
    /// The next packet needs a decision from the external authorization service.
    LookUp,
    /// The connection is throttled, so the next packet must wait; see `throttle`.
    Pause,
    /// The connection has ended.
    End,
}
