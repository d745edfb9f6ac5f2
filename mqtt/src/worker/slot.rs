//! The sessions of one worker and, while their clients are here, the connections.

use std::collections::{HashSet, VecDeque};
use std::num::NonZeroU16;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use indexmap::IndexMap;
use spanmq_clock::Instant;
use spanmq_session::{
    FlowId, MatchedOptions, Message, MessageId, Publisher, Session, SubscriptionOptions, Will,
};
use spanmq_state::{Epoch, NodeId};
use spanmq_topic::{Subscription, TopicName};

use super::denial_log::LoggedDenials;
use super::mail::SlotKey;
use super::output::Output;
use super::replay_state::Replays;
use crate::codec::{Encoder, Version};
use crate::net::listener::{ListenerState, Permit};
use crate::net::progress::Sampler;
use crate::net::socket::SocketState;
use crate::ports::{Action, Client, ControlPublish, LinkClient, Ruling, UserProperty};
use crate::query::Activity;
use crate::rate::PublishLimiter;
use crate::routing::table::Subscriber;

/// A session with what the shell knows about it.
pub(crate) struct Slot {
    pub(crate) session: Session,
    pub(crate) client: Arc<Client>,
    pub(crate) conn: Option<Conn>,
    /// Will of the present connection, or a delayed one of the last.
    pub(crate) will: Option<Box<Will>>,
    pub(crate) will_due: Option<Instant>,
    pub(crate) ends_at: Option<Instant>,
    /// Whether the slot waits in the worker's list of sessions to pump.
    pub(crate) dirty: bool,
    /// Whether the store knows the session.
    pub(crate) journaled: bool,
    /// The store lacks something of it.
    pub(crate) unsaved: bool,
    /// When it lost a message for want of room last, until it has room again: see `overflow`.
    pub(crate) full: Option<Instant>,
    /// What its client was refused since it last connected.
    pub(crate) denied: crate::worker::denied::Denied,
    /// Retained messages that are still to be delivered.
    pub(super) replays: Option<Box<Replays>>,
    /// Messages that it has dropped since it came to this worker.
    pub(crate) dropped: u64,
    /// On its way to another worker: what it still gets here.
    pub(crate) frozen: Option<HashSet<MessageId>>,
    /// Once a copy was given to another node.
    pub(crate) handed: Option<Box<Handed>>,
    /// It is of an earlier run of this node.
    pub(crate) recovered: bool,
    /// Came from another worker with these; copies of them may still be on their way to this one.
    pub(crate) seen: Option<HashSet<MessageId>>,
    /// Not here yet: what comes for it.
    pub(crate) buffer: Option<Buffer>,
    /// What is on its way from it to other members of shared groups.
    pub(crate) redeliveries: Vec<u32>,
    /// It ends with its connection; then its subscriptions are counted for linking. As it was when
    /// it came here: a DISCONNECT may end a persistent one.
    pub(crate) transient: bool,
}

impl Slot {
    /// How the table of subscriptions knows it.
    pub(crate) fn subscriber(&self, key: SlotKey) -> Subscriber {
        Subscriber { slot: key.index, is_transient: self.transient }
    }

    /// A session without a connection.
    pub(crate) fn new(session: Session, client: Arc<Client>) -> Self {
        Self {
            transient: !session.is_persistent(),
            session,
            client,
            conn: None,
            will: None,
            will_due: None,
            ends_at: None,
            dirty: false,
            journaled: false,
            unsaved: false,
            full: None,
            denied: crate::worker::denied::Denied::default(),
            replays: None,
            dropped: 0,
            frozen: None,
            handed: None,
            recovered: false,
            seen: None,
            buffer: None,
            redeliveries: Vec::new(),
        }
    }
}

/// A connection with its client.
pub(crate) struct Conn {
    /// Unique in this run of the node.
    pub(crate) number: u64,
    /// Of its publishes, see [`super::lane_of`].
    pub(crate) lane: u64,
    pub(crate) output: Output,
    pub(crate) socket: Rc<SocketState>,
    pub(crate) encoder: Encoder,
    /// Another broker that passes on what its clients publish.
    pub(crate) is_bridge: bool,
    pub(crate) listener: Arc<ListenerState>,
    /// The node that the client is connected to, if that is another one.
    pub(crate) via: Option<Arc<str>>,
    pub(crate) publisher: Publisher,
    pub(crate) mountpoint: Box<str>,
    pub(crate) keep_alive_s: u16,
    /// Silence after which the connection ends.
    pub(crate) silence_max: Duration,
    /// Time of its last input, or of the last progress of a slow transfer.
    pub(crate) last_seen: Instant,
    /// Only while it is close to a timeout or has a backlog.
    pub(super) sampler: Option<Box<Sampler>>,
    pub(crate) connected_at_ms: u64,
    /// The output is full, and has made no progress since then; pumping waits until it has drained.
    pub(crate) stalled_since: Option<Instant>,
    /// Its next PUBLISH or SUBSCRIBE stays in the socket until an earlier one is answered.
    pub(crate) waits_for_room: bool,
    /// Filters whose SUBACK has not been sent.
    pub(crate) subacks_owed: usize,
    /// Weight of its uncommitted commands.
    pub(super) proposed: usize,
    pub(super) limiter: Option<Box<PublishLimiter>>,
    /// Set while it is throttled. Dropping it wakes the connection's task.
    pub(super) resume: Option<tokio::sync::oneshot::Sender<()>>,
    /// Of a link that may compress.
    pub(super) inflow: Option<Box<Inflow>>,
    pub(super) activity: Activity,
    pub(super) clean_start: bool,
    /// Answers to QoS 1/2 publishes, in the order of the publishes [MQTT-4.6.0-2].
    pub(crate) answers: VecDeque<Answer>,
    /// The topic of the last PUBLISH: most clients repeat it.
    pub(crate) last_topic: Option<TopicName>,
    /// What the client may do with it, by the ACL of this revision.
    pub(crate) allowed: Option<(Action, u64)>,
    /// Rulings of an authorization service, where there is one.
    pub(super) lookups: Option<Box<Lookups>>,
    /// What speaks to `linking`, once it did.
    pub(crate) link: Option<Arc<LinkClient>>,
    /// Control publishes of this tick.
    pub(crate) control: Vec<ControlPublish>,
    /// Their flows; the answer to the batch brings them back.
    pub(crate) control_flows: Vec<Option<FlowId>>,
    /// By packet id: what a PUBACK that waits behind earlier ones says beside its code. Hardly ever any.
    pub(crate) ack_properties: Vec<(u16, UserProperty)>,
    /// A message of it was refused, and it cannot be told: see `v3_refusal`.
    pub(crate) v3_refused: bool,
    /// What the log knows of its refusals.
    pub(super) logged_denials: LoggedDenials,
    /// Counts against the connection limits while it lives; of one that is relayed here, where the
    /// client is.
    pub(crate) _permit: Option<Permit>,
}

/// What lies between a link's socket and its packets.
#[derive(Default)]
pub(crate) struct Inflow {
    /// `None` until the link has accepted the offer.
    pub(super) decompressor: Option<spanmq_compress::Decompressor>,
    /// Inflated, and not handled yet.
    pub(super) packets: Vec<u8>,
}

/// An answer to the client that waits behind earlier ones.
pub(crate) struct Answer {
    pub(crate) flow: FlowId,
    /// The packet type, id and code, once known; `None` as packet type: nothing is sent.
    pub(crate) ready: Option<ReadyAnswer>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadyAnswer {
    pub(crate) packet: Option<u8>,
    pub(crate) id: NonZeroU16,
    pub(crate) code: u8,
}

/// What a connection begins with.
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
    pub(crate) fn new(start: ConnStart, now: Instant) -> Self {
        Self {
            number: start.number,
            lane: start.lane,
            output: start.output,
            socket: start.socket,
            encoder: start.encoder,
            is_bridge: start.is_bridge,
            limiter: PublishLimiter::new(&start.listener.config.rates, now),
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
            stalled_since: None,
            waits_for_room: false,
            subacks_owed: 0,
            proposed: 0,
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

/// The slots of a worker. A key outlives its session harmlessly: the generation differs.
/// Not `slotmap`: the subscription table looks slots up by a bare 32-bit index, which its keys hide.
#[derive(Default)]
pub(crate) struct Slots {
    entries: Vec<SlotCell>,
    free: Vec<u32>,
}

#[derive(Default)]
struct SlotCell {
    generation: u32,
    slot: Option<Box<Slot>>,
}

impl Slots {
    pub(crate) fn insert(&mut self, slot: Slot) -> SlotKey {
        let slot = Some(Box::new(slot));
        if let Some(index) = self.free.pop()
            && let Some(entry) = self.entries.get_mut(index as usize)
        {
            entry.slot = slot;
            return SlotKey { index, generation: entry.generation };
        }
        let index = u32::try_from(self.entries.len()).expect("fewer than 2^32 sessions");
        self.entries.push(SlotCell { generation: 0, slot });
        SlotKey { index, generation: 0 }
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

    pub(super) fn output(&mut self, key: SlotKey) -> Option<&mut Output> {
        Some(&mut self.get_mut(key)?.conn.as_mut()?.output)
    }

    /// By place alone: for subscriptions, which leave the table before their session does.
    pub(crate) fn at_mut(&mut self, index: u32) -> Option<&mut Slot> {
        self.entries.get_mut(index as usize)?.slot.as_deref_mut()
    }

    pub(crate) fn key_of(&self, index: u32) -> Option<SlotKey> {
        let entry = self.entries.get(index as usize)?;
        entry.slot.as_ref().map(|_| SlotKey { index, generation: entry.generation })
    }

    /// So few that a pass over them holds up no client.
    pub(crate) fn page(&self, page: usize) -> Option<impl Iterator<Item = &Slot>> {
        Some(self.entries.chunks(1_024).nth(page)?.iter().filter_map(|entry| entry.slot.as_deref()))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.entries.iter_mut().filter_map(|entry| entry.slot.as_deref_mut())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SlotKey, &Slot)> {
        self.entries.iter().enumerate().filter_map(|(index, entry)| {
            let index = u32::try_from(index).ok()?;
            let slot = entry.slot.as_deref()?;
            Some((SlotKey { index, generation: entry.generation }, slot))
        })
    }
}

/// What the copy of a session for its newest claimant lacks.
pub(crate) struct Handed {
    /// The claim that it was given to.
    pub(crate) epoch: Epoch,
    /// Nodes that may hold something for the session still.
    pub(crate) pending_sources: Vec<NodeId>,
    /// Number of the first entry that came after the copy.
    pub(crate) from: u64,
}

/// The subscriptions of a session, with their options.
pub(crate) type Subscriptions = Vec<(Subscription, SubscriptionOptions)>;

/// What the new worker got before the session came.
#[derive(Default)]
pub(crate) struct Buffer {
    pub(super) waiting: Vec<(Arc<Message>, MatchedOptions, Option<u32>)>,
}

pub(crate) type Question = (Action, Arc<str>);

/// The lookups of one connection.
#[derive(Default)]
pub(super) struct Lookups {
    /// Of the rules that the rulings were made under.
    pub(super) revision: u64,
    /// Oldest first, each with the time of its arrival.
    pub(super) rulings: IndexMap<Question, (Ruling, Instant)>,
    /// What the next packet waits for.
    pub(super) open: Vec<Question>,
    /// The next packet has waited, and goes by its rulings even if they may not be cached.
    pub(super) is_answered: bool,
    /// PINGREQs in the read buffer that have been answered out of turn.
    pub(super) pings_answered: usize,
    /// When the read buffer is searched for PINGREQs next.
    pub(super) search_at: Option<Instant>,
}

impl Lookups {
    pub(super) fn is_waiting(&self) -> bool {
        !self.open.is_empty()
    }
}

/// What the connection's task does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for more bytes.
    Read,
    /// The output is full: read no more until it has drained.
    Drain,
    /// As much of the client is being routed as it may have unfinished: read no more until some of it
    /// is answered.
    Full,
    /// The next packet needs the ruling of an authorization service.
    LookUp,
    /// The next packet has to wait; see `throttle`.
    Pause,
    /// The connection has ended.
    End,
}
