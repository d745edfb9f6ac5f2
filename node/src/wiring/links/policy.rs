//! Applies the link settings for `send`, prefixes, transit and retained sync to publishes and
//! retained messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_link_protocol::crossing::Crossings;
use spanmq_link_protocol::crossing::{self, Trail};
use spanmq_link_protocol::topics::{Direction, may_cross};
use spanmq_linking::LinkEntry;
use spanmq_mqtt::ports::{Retained, RetainedPage, RoutesReader, Targets, UserProperty};
use spanmq_raft::RaftNode;
use spanmq_session::codec::{decode_message, encode_message};
use spanmq_session::{Message, Properties};
use spanmq_state::{NodeId, Stamp, State};
use spanmq_topic::{TopicFilter, TopicName};

use super::list::LinkList;
use super::regions::RegionPort;
use super::{LinkingSlot, records};

/// The link settings that affect publishing. Workers read them without locks.
pub(crate) struct LinkPolicy {
    pub(crate) crossings: ArcSwap<Crossings>,
    /// Whether any link has a `send`, prefix, transit or retained sync setting. If none has,
    /// publishes skip loading `crossings`.
    has_crossings: AtomicBool,
    pub(super) regions: RegionPort,
    signature: Arc<str>,
    node: NodeId,
    members: AtomicUsize,
}

/// Returns this cluster's identifier in a message's trail, the list of clusters that the message
/// has passed through.
pub(crate) fn signature(raft: &RaftNode) -> Arc<str> {
    let status = raft.status();
    crossing::signature(&status.cluster_name, status.cluster_id.unwrap_or_default().as_bytes())
        .into()
}

pub(crate) fn trail(message: &Message) -> Option<Trail> {
    Trail::find(&message.properties.user, &message.topic, &message.payload)
}

impl LinkPolicy {
    /// Loads the stored links immediately, because clients may publish before `linking` starts.
    pub(crate) fn new(raft: &RaftNode, linking: LinkingSlot) -> Self {
        let policy = Self {
            crossings: ArcSwap::default(),
            has_crossings: false.into(),
            regions: RegionPort::new(raft, linking),
            signature: signature(raft),
            node: raft.id(),
            members: 0.into(),
        };
        let (cluster, state) = (raft.status().cluster_name, raft.state());
        policy.follow_links(&LinkList::default().of(state.links().list(), &cluster));
        policy.follow_members(&state);
        policy
    }

    pub(crate) fn follow_links(&self, links: &[LinkEntry]) {
        self.regions.follow_links(links);
        let crossings = Arc::new(Crossings::new(links.iter().map(|link| link.config.clone())));
        self.crossings.store(crossings.clone());
        self.has_crossings.store(!crossings.is_empty(), Ordering::Release);
    }

    pub(crate) fn follow_members(&self, state: &State) {
        self.members.store(state.cluster().members().len(), Ordering::Relaxed);
    }

    /// Returns `ID/SIZE`, this node's ID and its cluster's size, which is sent to a connecting
    /// link.
    pub(crate) fn node(&self) -> String {
        format!("{}/{}", self.node, self.members.load(Ordering::Relaxed))
    }

    pub(crate) fn choose(
        &self,
        message: &Message,
        routes: &mut dyn RoutesReader,
        links: &mut Vec<Arc<str>>,
    ) {
        let topic = &message.topic;
        if !self.has_crossings.load(Ordering::Acquire) && may_cross(topic, Direction::Out) {
            return;
        }
        let mut there = Targets::default();
        self.crossings.load().choose(topic, links, |link, topic| {
            let is_known =
                TopicName::new(topic).is_ok_and(|topic| routes.targets(&topic, &mut there));
            if message.retain {
                there.widen_for_retained();
            }
            is_known && there.links.iter().any(|wanting| **wanting == *link)
        });
    }

    pub(crate) fn of_event(&self, topic: &str) -> Vec<Arc<str>> {
        match self.has_crossings.load(Ordering::Acquire) {
            true => self.crossings.load().of_event(topic),
            false => Vec::new(),
        }
    }

    pub(crate) fn has_returned(&self, message: &Message) -> bool {
        trail(message).is_some_and(|trail| trail.has_passed(&self.signature))
    }
}

/// The property with the date of a retained message that has no trail.
pub(crate) fn date_property(message: &Message) -> Option<UserProperty> {
    let has_trail = message.properties.user.iter().any(|(name, _)| **name == *crossing::VIA);
    let trail = Trail {
        written_ms: Some(spanmq_clock::corrected_ms(message.timestamp_ms)),
        ..Trail::default()
    };
    let mut properties = Vec::<(String, String)>::new();
    trail.write(&mut properties, &message.topic, &message.payload);
    properties.pop().filter(|_| !has_trail).map(|(_, value)| (crossing::VIA, value))
}

/// Returns a page of retained messages for the retained sync of the link with the client ID `link_id`,
/// each with its write time. Deletions and expired wills appear as empty messages.
///
/// An expired will that the link itself has published is left out. This cluster may keep messages
/// for less time than their origin, which must not lose them for that. Nor must it because a fetch has
/// removed a copy.
pub(crate) fn dated_page(
    state: &State,
    link_id: &str,
    filter: &TopicFilter,
    cursor: usize,
    is_full: impl Fn(usize) -> bool,
) -> RetainedPage {
    let (now_ms, of_link) = (spanmq_clock::expiry_clock_ms(), Stamp::new(0, None, link_id, &[]));
    let deletion = |topic: Arc<str>, stamp: Stamp| {
        if stamp.is_fetched() || !stamp.is_deletion() && stamp.is_same_client(&of_link) {
            return None;
        }
        let empty = records::answer(&topic, Default::default(), Default::default(), "")?;
        let empty = Message { retain: true, properties: Properties::default().into(), ..empty };
        Some(Retained {
            topic,
            message: dated(empty, stamp)?.into(),
            expiry_at_ms: None,
            fetched_at: 0,
        })
    };
    let (page, next) = state.retained().page_until(filter, cursor, is_full);
    let written = page.into_iter().filter_map(|(topic, stored)| {
        // The worker skips other expired messages.
        if stored.stamp.deletes_at_expiry() && stored.has_expired(now_ms, spanmq_clock::shift_ms) {
            return deletion(topic.into(), stored.stamp);
        }
        let expiry_at_ms = stored.ends_ms(spanmq_clock::shift_ms);
        let message = stored.message.map(move |bytes| {
            let message = decode_message(&bytes, Instant::now(), Duration::ZERO).ok();
            // If the message cannot be re-encoded, return empty bytes, which the worker logs as
            // undecodable and skips.
            message.and_then(|message| dated(message, stored.stamp)).unwrap_or_default()
        });
        Some(Retained { topic: topic.into(), message, expiry_at_ms, fetched_at: 0 })
    });
    let prefix = filter.split(['+', '#']).next().unwrap_or_default().trim_end_matches('/');
    let deleted = state.retained().deleted(prefix).take_while(|_| cursor == 0);
    let deleted = deleted.filter(|(topic, _)| filter.matches(topic));
    let deleted = deleted.filter_map(|(topic, stamp)| deletion(topic.clone(), stamp));
    (deleted.chain(written).collect(), next)
}

/// Encodes a message with its write time as a user property.
fn dated(mut message: Message, mut stamp: Stamp) -> Option<Bytes> {
    if stamp.at_ms == 0 {
        stamp.at_ms = message.timestamp_ms;
    }
    let reported_ms = trail(&message).and_then(|it| it.written_ms);
    let written_ms =
        Some(stamp.shared_date_ms(spanmq_clock::corrected_ms(stamp.at_ms), reported_ms));
    let trail = Trail { written_ms, is_will: message.id.is_will(), clusters: Vec::new() };
    trail.write(&mut message.properties.user, &message.topic, &message.payload);
    let mut bytes = Vec::new();
    encode_message(&message, message.received, &mut bytes).ok()?;
    Some(bytes.into())
}
