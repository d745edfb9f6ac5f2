//! `retained = sync`: what to do when a retained message differs from the remote's, and when to look.
//!
//! Live messages keep both sides equal most of the time. A comparison repairs the rest: values from
//! before the link, messages lost in an outage, and writes that crossed each other on the way.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::config::LinkConfig;

/// Ends the client id of the connection that reads the remote's retained messages. A SpanMQ remote
/// tells such a client when each was written, and which were deleted.
pub const READER_SUFFIX: &str = ":retained";
/// Topics that are compared one by one; beyond that, all of them are compared.
const DOUBTS_MAX: usize = 100;
/// Topics whose last direction is remembered; beyond that, all are compared and forgotten.
const DIRECTIONS_MAX: usize = 100_000;

/// One side's value of a topic. An empty payload is a deletion.
#[derive(Debug, Clone, Copy)]
pub struct Value<'a> {
    pub payload: &'a [u8],
    /// Other brokers do not tell.
    pub written_ms: Option<u64>,
}

/// Where the local value came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provenance {
    ThisLink,
    /// A local client, or a transit link.
    Here,
    /// A link whose messages go no further.
    OtherLink,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repair {
    /// Adopt the remote's value, or its lack of one.
    Take,
    /// Send ours.
    Give,
}

/// Compares the two values of a local topic.
pub fn repair(
    link: &LinkConfig,
    topic: &str,
    ours: Option<(Value<'_>, Provenance)>,
    theirs: Option<Value<'_>>,
) -> Option<Repair> {
    if ours.map_or(&[][..], |(ours, _)| ours.payload)
        == theirs.map_or(&[][..], |theirs| theirs.payload)
    {
        return None;
    }
    let Some((ours, provenance)) = ours.filter(|(_, from)| *from != Provenance::ThisLink) else {
        return Some(Repair::Take);
    };
    let is_sent = crate::crossing::is_synced_both_ways(link, topic);
    let is_mirror = link.mqtt.is_some() && !is_sent && provenance == Provenance::Here;
    let rank = |value: Value<'_>| (value.written_ms, crc32fast::hash(value.payload));
    // A remote that has lost its data must not take what was written here with it.
    match theirs {
        Some(theirs) if is_mirror || theirs.written_ms.is_none() || rank(theirs) > rank(ours) => {
            Some(Repair::Take)
        }
        _ => (is_sent && provenance == Provenance::Here).then_some(Repair::Give),
    }
}

/// What the next comparison covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    All,
    /// Local topic names.
    Topics(BTreeSet<Arc<str>>),
}

impl Scope {
    pub fn of(topics: BTreeSet<Arc<str>>) -> Self {
        if topics.len() > DOUBTS_MAX { Self::All } else { Self::Topics(topics) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    In,
    Out,
}

/// Topics whose values may differ although every message has arrived.
#[derive(Debug, Default)]
pub struct Doubts {
    directions: HashMap<Arc<str>, Direction>,
    due: Option<Scope>,
}

impl Doubts {
    /// A retained message has crossed. After one in the other direction, the sides may have swapped values.
    pub fn crossed(&mut self, topic: Arc<str>, direction: Direction) {
        if self.directions.len() >= DIRECTIONS_MAX {
            self.directions.clear();
            self.doubt_all();
        }
        if self.directions.insert(topic.clone(), direction).is_some_and(|last| last != direction) {
            self.doubt(topic);
        }
    }

    pub fn doubt(&mut self, topic: Arc<str>) {
        self.due = Some(match self.due.take() {
            None => Scope::Topics([topic].into()),
            Some(Scope::Topics(mut topics)) => {
                topics.insert(topic);
                Scope::of(topics)
            }
            Some(Scope::All) => Scope::All,
        });
    }

    pub fn doubt_all(&mut self) {
        self.due = Some(Scope::All);
    }

    pub fn take(&mut self) -> Option<Scope> {
        self.due.take()
    }
}
