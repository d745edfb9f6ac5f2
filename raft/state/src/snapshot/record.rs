//! The records of a snapshot. The order of the variants and fields is part of the stored format.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::AccessRecord;
use crate::alarms::Alarm;
use crate::cluster::{Identity, Setting};
use crate::command::{Limits, Member, Reply};
use crate::links::Link;
use crate::remote::peer::Actor;
use crate::sessions::command::{Subscription, Will};
use crate::sessions::session::{PendingClaim, PendingWill};
use crate::types::{AccessKind, Epoch, Holder, Incarnation, Millis, NodeId, Opaque, Revision};

/// A shared group's name and its member count per node.
pub(crate) type GroupMembers = (Arc<str>, Vec<(NodeId, u32)>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Record {
    Cluster {
        identity: Option<Identity>,
        features: u32,
        limits: Limits,
    },
    Member(Member),
    Setting {
        key: Arc<str>,
        setting: Setting,
    },
    /// One node's entry in the route table. It comes before the route records, because restoring a
    /// route updates the route count of its node.
    Node {
        node: NodeId,
        incarnation: Incarnation,
        live: bool,
        /// While the node is resending all its routes in numbered parts: the next part expected.
        replacing: Option<u32>,
    },
    /// A route that the node of the preceding `Node` record has already resent, while it is
    /// replacing its whole set of routes.
    Seen {
        group: Option<Arc<str>>,
        filter: Arc<str>,
    },
    Route {
        filter: Arc<str>,
        nodes: Vec<NodeId>,
        groups: Vec<GroupMembers>,
    },
    Epochs {
        shard: u32,
        last: Epoch,
    },
    Session {
        client_id: Arc<str>,
        principal: Arc<str>,
        owner: Holder,
        persistent: bool,
        expiry_s: u32,
        detached_at_ms: Option<Millis>,
        will: Option<Will>,
        claim: Option<PendingClaim>,
        orphans: Vec<Holder>,
    },
    /// A subscription of the preceding `Session`.
    SessionSubscription(Subscription),
    Will {
        client_id: Arc<str>,
        epoch: Epoch,
        will: PendingWill,
    },
    LinkList {
        revision: Revision,
    },
    LinkCounter {
        name: Arc<str>,
        counter: u64,
    },
    Link(Link),
    RemoteCluster {
        name: Arc<str>,
        view_slot: u16,
        held_since_ms: Option<Millis>,
    },
    /// An actor of the preceding `RemoteCluster`. It comes before that remote's routes.
    Actor {
        name: Arc<str>,
        actor: Actor,
    },
    /// A learnt route of the preceding `RemoteCluster`.
    Learnt {
        filter: Arc<str>,
        /// The route ID; `None` means that it equals the filter.
        id: Option<Arc<str>>,
        slots: Vec<u16>,
    },
    Retained {
        topic: Arc<str>,
        message: Opaque,
        expiry_at_ms: Option<Millis>,
        revision: Revision,
    },
    Access {
        kind: AccessKind,
        name: Arc<str>,
        record: AccessRecord,
    },
    /// An active or past alarm. Past alarms appear in history order.
    Alarm(Alarm),
    /// The authenticated identity connected as the preceding `RemoteCluster`. Precedes its routes.
    Speaker {
        principal: Arc<str>,
    },
    /// The state that detects a member's repeated proposals. `Answered` records with the results of
    /// its batches follow.
    Proposer {
        node: NodeId,
        incarnation: Incarnation,
        last: u64,
    },
    /// An applied batch of commands from the member in the preceding `Proposer` record. One `Reply`
    /// record per command follows.
    Answered {
        number: u64,
        index: u64,
    },
    /// One reply of the preceding `Answered`. Replies are separate records, because a record has a
    /// size limit and a batch's replies do not.
    Reply(Reply),
    Home(crate::Home),
    /// When and where a topic's retained message was written. If the snapshot has no earlier
    /// `Retained` record for the topic, this is a tombstone that records its deletion.
    Stamp {
        topic: Arc<str>,
        stamp: crate::Stamp,
    },
    /// A `Stamp` record with its writer.
    WriterStamp {
        topic: Arc<str>,
        stamp: crate::Stamp,
        writer: crate::Writer,
    },
    /// The date of a will in an earlier `Session` or `Will` record.
    WillEnd {
        client_id: Arc<str>,
        epoch: Epoch,
        ended_ms: Millis,
    },
    /// A `WriterStamp` record with the checksum of the value that a link had copied.
    CopiedStamp {
        topic: Arc<str>,
        stamp: crate::Stamp,
        writer: crate::Writer,
        copied: u32,
    },
    /// A `CopiedStamp` record whose date another cluster has reported.
    ReportedStamp {
        topic: Arc<str>,
        stamp: crate::Stamp,
        writer: crate::Writer,
        copied: u32,
    },
    /// The stamp of a selected client's connection.
    ConnectionStamp(crate::region::ConnectionStamp),
    /// The highest stamp that another region has reported.
    ForeignStamp(Millis),
}
