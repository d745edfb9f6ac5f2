//! What publishers and retained messages have to do with `send`, prefixes, transit and retained sync.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use spanmq_clock::{Instant, wall_ms};
use spanmq_link_protocol::crossing::Crossings;
use spanmq_link_protocol::crossing::{self, Trail};
use spanmq_linking::LinkEntry;
use spanmq_mqtt::ports::{Retained, RetainedPage, RoutesReader, Targets};
use spanmq_raft::RaftNode;
use spanmq_session::codec::{decode_message, encode_message};
use spanmq_session::{Message, Properties};
use spanmq_state::command::{CROSSING_LEVEL, RetainedCommand};
use spanmq_state::{Command, NodeId, Opaque, Stamp, State};
use spanmq_topic::{TopicFilter, TopicName};

use super::list::LinkList;
use super::records;

/// Read by the workers without locks.
pub(crate) struct LinkPolicy {
    pub(crate) crossings: ArcSwap<Crossings>,
    /// Spares clusters with only plain links a look at `crossings`.
    has_crossings: AtomicBool,
    /// The feature level of the cluster.
    level: AtomicU32,
    signature: Arc<str>,
    node: NodeId,
    members: AtomicUsize,
}

/// How this cluster signs the trail of a message.
pub(crate) fn signature(raft: &RaftNode) -> Arc<str> {
    let status = raft.status();
    crossing::signature(&status.cluster_name, status.cluster_id.unwrap_or_default().as_bytes())
        .into()
}

fn trail(message: &Message) -> Option<Trail> {
    Trail::find(&message.properties.user, &message.topic, &message.payload)
}

impl LinkPolicy {
    /// Knows the stored links from the start, since clients may publish before linking runs.
    pub(crate) fn new(raft: &RaftNode) -> Self {
        let policy = Self {
            crossings: ArcSwap::default(),
            has_crossings: false.into(),
            level: 0.into(),
            signature: signature(raft),
            node: raft.id(),
            members: 0.into(),
        };
        let (cluster, state) = (raft.status().cluster_name, raft.state());
        policy.follow_links(&LinkList::default().of(state.links().list(), &cluster));
        policy.follow_level(&state);
        policy
    }

    pub(crate) fn follow_links(&self, links: &[LinkEntry]) {
        let crossings = Arc::new(Crossings::new(links.iter().map(|link| link.config.clone())));
        self.crossings.store(crossings.clone());
        self.has_crossings.store(!crossings.is_empty(), Ordering::Release);
    }

    pub(crate) fn follow_level(&self, state: &State) {
        self.level.store(state.cluster().features(), Ordering::Release);
        self.members.store(state.cluster().members().len(), Ordering::Relaxed);
    }

    pub(crate) fn level(&self) -> u32 {
        self.level.load(Ordering::Acquire)
    }

    /// What a link of another cluster is told: the ID of this node, and the size of its cluster.
    pub(crate) fn node(&self) -> String {
        format!("{}/{}", self.node, self.members.load(Ordering::Relaxed))
    }

    pub(crate) fn choose(
        &self,
        topic: &TopicName,
        routes: &mut dyn RoutesReader,
        links: &mut Vec<Arc<str>>,
    ) {
        if !self.has_crossings.load(Ordering::Acquire) {
            return;
        }
        let mut there = Targets::default();
        self.crossings.load().choose(topic, links, |link, topic| {
            TopicName::new(topic).is_ok_and(|topic| routes.targets(&topic, &mut there))
                && there.links.iter().any(|wanting| **wanting == *link)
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

    pub(crate) fn stamped(&self, command: Command, of: &Message) -> Command {
        let (topic, message, expiry_at_ms) = match command {
            _ if self.level() < CROSSING_LEVEL => return command,
            Command::Retained(RetainedCommand::Set { topic, message, expiry_at_ms }) => {
                (topic, Some(message), expiry_at_ms)
            }
            Command::Retained(RetainedCommand::Clear { topic }) => (topic, None, None),
            other => return other,
        };
        let link = of.origin.link().map(|link| &**link);
        // The MQTT link of another cluster is a client here. No client may date a write ahead.
        let told_ms = trail(of).and_then(|trail| trail.written_ms).filter(|_| link.is_none());
        let stamp = Stamp::new(
            told_ms.map_or(of.timestamp_ms, |ms| ms.min(wall_ms())),
            link,
            &of.from,
            &of.payload,
        );
        let yields = link.is_some() || told_ms.is_some();
        Command::Retained(RetainedCommand::Write { topic, message, expiry_at_ms, stamp, yields })
    }
}

/// A page of retained messages for another cluster's comparison: each with the time of its write, and
/// on the first page the deletions, as empty messages.
pub(crate) fn dated_page(
    state: &State,
    filter: &TopicFilter,
    cursor: usize,
    is_full: impl Fn(usize) -> bool,
) -> RetainedPage {
    let now = Instant::now();
    let dated = |mut message: Message, stamp: Stamp, expiry_at_ms| {
        let written_ms = Some(if stamp.at_ms > 0 { stamp.at_ms } else { message.timestamp_ms });
        Trail { written_ms, clusters: Vec::new() }.write(
            &mut message.properties.user,
            &message.topic,
            &message.payload,
        );
        let mut bytes = Vec::new();
        encode_message(&message, now, &mut bytes).ok()?;
        Some(Retained { topic: message.topic.into(), message: Opaque::new(bytes), expiry_at_ms })
    };
    let (page, next) = state.retained().page_until(filter, cursor, is_full);
    let written = page.into_iter().filter_map(|(_, stored)| {
        dated(
            decode_message(&stored.message.0, now, Duration::ZERO).ok()?,
            stored.stamp,
            stored.expiry_at_ms,
        )
    });
    let prefix = filter.split(['+', '#']).next().unwrap_or_default().trim_end_matches('/');
    let deleted = state.retained().deleted(prefix).take_while(|_| cursor == 0);
    let deleted =
        deleted.filter(|(topic, _)| filter.matches(topic)).filter_map(|(topic, stamp)| {
            let empty = records::answer(topic, Default::default(), Default::default(), "")?;
            dated(
                Message { retain: true, properties: Properties::default().into(), ..empty },
                stamp,
                None,
            )
        });
    (deleted.chain(written).collect(), next)
}
