//! `retained = sync`: what to do when a retained message differs from the remote's, and when to look.
//!
//! Live messages keep both sides equal most of the time. A comparison repairs the rest: values from
//! before the link, messages lost in an outage, and writes that crossed each other on the way.

mod reading;
mod recent;

pub use reading::{ReadPlan, Refusal};
pub use recent::RecentRetained;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::SystemTime;

use crate::config::LinkConfig;
use crate::crossing::{receives, sends_synced};

/// Ends the client id of the connection that reads the remote's retained messages. A SpanMQ remote
/// tells such a client when each was written, and which were deleted.
pub const READER_SUFFIX: &str = ":retained";
/// Topics that are compared one by one; beyond that, all of them are compared.
const DOUBTS_MAX: usize = 100;
/// Topics whose last direction is remembered; beyond that, all are compared and forgotten.
const DIRECTIONS_MAX: usize = 100_000;
/// Trials in a row that must end the link's connection: once, it may have been the line.
const DISPLACED_MAX: u32 = 2;

/// `retained_sync` in the status of a link: the comparison that is under way, or else the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub struct SyncReport {
    pub state: SyncState,
    /// Topics whose value the remote has sent.
    pub received: u64,
    /// Values that were stored or deleted here, or sent to the remote.
    pub repaired: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncState {
    #[default]
    Comparing,
    Complete,
    /// It was interrupted, or the remote has left values out. A warning says which.
    Incomplete,
}

/// Whether the reader may log in beside the connection of an MQTT link.
///
/// Some remotes derive the client id from the login. There the reader's clean session would wipe the
/// link's, with all that waits in it. So each connection, known by when it came up, must first outlive
/// a trial: a login of the reader that resumes what it finds.
#[derive(Debug, Default)]
pub struct Trials {
    verdict: Option<(SystemTime, Reading)>,
    displaced: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reading {
    Untried,
    Safe,
    Displaces,
}

impl Trials {
    pub fn reading(&mut self, connection: SystemTime) -> Reading {
        if self.displaced >= DISPLACED_MAX {
            // The connection that follows the trials is left alone. A later one may find the remote changed.
            self.verdict.get_or_insert((connection, Reading::Displaces));
        }
        self.verdict.filter(|(of, _)| *of == connection).map_or(Reading::Untried, |(_, it)| it)
    }

    pub fn tried(&mut self, connection: SystemTime, has_survived: bool) {
        self.verdict = has_survived.then_some((connection, Reading::Safe));
        self.displaced = if has_survived { 0 } else { self.displaced.saturating_add(1) };
    }
}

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

/// Compares the two values of a local topic. Nothing is given to a remote that cannot retain it: each
/// comparison would find it missing, and send it again.
pub fn repair(
    link: &LinkConfig,
    remote_retains: bool,
    topic: &str,
    ours: Option<(Value<'_>, Provenance)>,
    theirs: Option<Value<'_>>,
) -> Option<Repair> {
    if ours.map_or(&[][..], |(ours, _)| ours.payload)
        == theirs.map_or(&[][..], |theirs| theirs.payload)
    {
        return None;
    }
    let is_sent = remote_retains && sends_synced(link, topic);
    let rank = |value: Value<'_>| (value.written_ms, crc32fast::hash(value.payload));
    if !receives(link, topic) {
        let (ours, _) = ours.filter(|(_, from)| is_sent && *from == Provenance::Here)?;
        return theirs.is_none_or(|theirs| rank(theirs) < rank(ours)).then_some(Repair::Give);
    }
    let Some((ours, provenance)) = ours.filter(|(_, from)| *from != Provenance::ThisLink) else {
        return Some(Repair::Take);
    };
    let is_mirror = link.mqtt.is_some() && !is_sent && provenance == Provenance::Here;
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
    is_remote_new: bool,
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

    /// The remote may have lost its values: it has no session for the link, or nothing is known of it.
    pub fn doubt_remote(&mut self) {
        self.is_remote_new = true;
    }

    /// What is due, and for a full comparison whether the remote was doubted.
    pub fn take(&mut self) -> Option<(Scope, bool)> {
        let scope = self.due.take()?;
        let is_remote_new = scope == Scope::All && std::mem::take(&mut self.is_remote_new);
        Some((scope, is_remote_new))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use serde_json::json;

    use super::*;
    use crate::mqtt::tests::link;

    #[test]
    fn a_value_is_given_only_where_it_would_be_retained() {
        for (retain, remote_retains, expected) in
            [(true, true, Some(Repair::Give)), (true, false, None), (false, true, None)]
        {
            let link =
                link(json!({ "retained": "sync", "send": ["t/#"], "mqtt": { "retain": retain } }));
            let ours = (Value { payload: b"1", written_ms: Some(1) }, Provenance::Here);
            assert_eq!(repair(&link, remote_retains, "t/1", Some(ours), None), expected);
        }
    }

    #[test]
    fn a_topic_that_is_only_sent_is_never_taken() {
        let link = link(json!({ "retained": "sync", "send": ["up/#"] }));
        let value = |payload, written_ms| Value { payload, written_ms };
        let ours = Some((value(b"1", Some(5)), Provenance::Here));
        for (ours, theirs, expected) in [
            (ours, None, Some(Repair::Give)),
            (ours, Some(value(b"0", None)), Some(Repair::Give)),
            (ours, Some(value(b"2", Some(6))), None),
            (None, Some(value(b"2", None)), None),
        ] {
            assert_eq!(repair(&link, true, "up/1", ours, theirs), expected);
        }
    }

    #[test]
    fn trials_stop_after_two_lost_connections_and_resume_with_a_later_one() {
        use Reading::{Displaces, Safe, Untried};
        let (mut trials, mut connection) = (Trials::default(), UNIX_EPOCH);
        let lines = [false, true, false, true];
        let shared = [false; 5];
        let mut seen = Vec::new();
        for has_survived in lines.into_iter().chain(shared).chain([true]) {
            connection += Duration::from_secs(1);
            if trials.reading(connection) == Untried {
                trials.tried(connection, has_survived);
            }
            seen.push(trials.verdict.map(|(_, reading)| reading));
        }
        let (safe, stops) = (Some(Safe), Some(Displaces));
        assert_eq!(seen, [None, safe, None, safe, None, None, stops, None, stops, safe]);
    }
}
