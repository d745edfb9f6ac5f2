//! `retained = sync`: when to compare retained messages with the remote's, and how to repair a
//! difference.
//!
//! Live messages keep both sides equal most of the time. A comparison repairs the rest: values that
//! predate the link, messages lost in an outage, and concurrent writes on both sides.

mod backlogs;
mod codec;
mod conflict;
pub mod digest;
pub mod fetch;
pub mod initial;
mod reading;
mod silence;

pub use backlogs::OtherBacklogs;
pub use conflict::{Provenance, Repair};
pub use reading::{ReadPlan, Refusal};
pub use silence::{Silences, Unanswered};

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::SystemTime;

use crate::config::LinkConfig;
pub use crate::topics::Direction;

pub use crate::ids::READER_SUFFIX;
/// Maximum number of topics that are compared individually; above it, all topics are compared.
const SUSPECT_TOPICS_MAX: usize = 100;
/// Maximum number of topics for which the direction (sent or received) of the last retained message
/// is tracked; above it, the map is cleared and all topics are compared.
const DIRECTIONS_MAX: usize = 100_000;
/// If the link disconnects this many times in a row just when the second connection, which reads
/// the remote's retained messages, logs in, then that login counts as the cause. A single
/// disconnect may be a network failure.
const DISPLACED_MAX: u32 = 2;

/// `retained_sync` in the status of a link: the progress of the running comparison of local and
/// remote retained messages, or else the result of the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub struct SyncReport {
    pub state: SyncState,
    /// Number of topics whose retained value the remote has sent.
    pub received: u64,
    /// Number of differing retained messages that were repaired: stored or deleted in this cluster,
    /// or sent to the remote.
    pub repaired: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncState {
    #[default]
    Comparing,
    Complete,
    /// The comparison of retained messages was interrupted, or the remote did not send all of them.
    /// A warning in the link's status says which.
    Incomplete,
}

/// Determines whether the *reader*, a second connection that fetches the remote's retained
/// messages, can log in without disconnecting the MQTT link.
///
/// Some remotes derive the client ID from the login. There the reader's clean session would wipe
/// the link's session and its queued messages. So the reader first makes a trial login without a
/// clean start, once for each link connection (identified by its start time).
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
            // Logins of the connection that reads retained messages kept disconnecting the link, so
            // allow none until the link reconnects. Then try again, as the remote may have been
            // reconfigured.
            self.verdict.get_or_insert((connection, Reading::Displaces));
        }
        self.verdict.filter(|(of, _)| *of == connection).map_or(Reading::Untried, |(_, it)| it)
    }

    pub fn tried(&mut self, connection: SystemTime, has_survived: bool) {
        self.verdict = has_survived.then_some((connection, Reading::Safe));
        self.displaced = if has_survived { 0 } else { self.displaced.saturating_add(1) };
    }
}

/// The retained value of a topic on one side of the link. An empty payload is a deletion.
#[derive(Debug, Clone, Copy)]
pub struct Value<'a> {
    pub payload: &'a [u8],
    /// Write time in Unix milliseconds; `None` from brokers other than SpanMQ, which do not send
    /// it.
    pub written_ms: Option<u64>,
}

/// Our side of a comparison.
#[derive(Debug, Clone, Copy)]
pub struct Local<'a> {
    pub value: Value<'a>,
    pub provenance: Provenance,
    /// Whether the remote still has the value that was copied from it before ours was written.
    pub is_remote_unchanged: bool,
    /// The CRC32 of our payload, if it is a will that has expired. `value` is then a deletion.
    pub expired_crc: Option<u32>,
}

/// Decides how to reconcile our retained value of `topic` with the remote's. Nothing is sent to a
/// remote that cannot retain it, because every comparison would find it missing and send it again.
pub fn repair(
    link: &LinkConfig,
    remote_retains: bool,
    topic: &str,
    ours: Option<Local<'_>>,
    theirs: Option<Value<'_>>,
) -> Option<Repair> {
    if ours.map_or(&[][..], |ours| ours.value.payload)
        == theirs.map_or(&[][..], |theirs| theirs.payload)
    {
        return None;
    }
    let rank = |value: Value<'_>| (value.written_ms, crc32fast::hash(value.payload));
    let is_older = ours.is_some_and(|it| it.is_remote_unchanged);
    #[cfg(feature = "mutants")]
    let is_older = is_older && fail::eval("mutant::undated-value-wins", |_| ()).is_none();
    let theirs = theirs.map(|it| Value {
        written_ms: it.written_ms.or(is_older.then_some(conflict::UNCHANGED_MS)),
        ..it
    });
    // An expiry spares the remote's longer-lived copy, and a value that is not known to be older.
    let is_spared = theirs.zip(ours.and_then(|it| it.expired_crc));
    let is_spared = is_spared.is_some_and(|(it, crc)| it.written_ms.is_none() || rank(it).1 == crc);
    let ours = ours.map(|ours| (rank(ours.value), ours.provenance));
    conflict::resolve(link, remote_retains, topic, ours, theirs.map(rank))
        .filter(|it| !(is_spared && *it == Repair::Give))
}

/// The topics whose retained messages are compared with the remote's in the next comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    All,
    /// Only these topics, by their local names.
    Topics(BTreeSet<Arc<str>>),
}

impl Scope {
    pub fn of(topics: BTreeSet<Arc<str>>) -> Self {
        if topics.len() > SUSPECT_TOPICS_MAX { Self::All } else { Self::Topics(topics) }
    }
}

/// Collects the topics whose retained messages must be compared with the remote's, because the two
/// sides may differ even though the link lost no message.
#[derive(Debug, Default)]
pub struct SuspectTopics {
    directions: HashMap<Arc<str>, Direction>,
    due: Option<Scope>,
    is_remote_new: bool,
}

impl SuspectTopics {
    /// Records that a retained message crossed the link. If the topic's previous one went the other
    /// way, the two sides may have swapped values, so the topic is compared.
    pub fn crossed(&mut self, topic: Arc<str>, direction: Direction) {
        if self.directions.len() >= DIRECTIONS_MAX {
            self.directions.clear();
            self.suspect_all();
        }
        if self.directions.insert(topic.clone(), direction).is_some_and(|last| last != direction) {
            self.suspect_topic(topic);
        }
    }

    pub fn suspect_topic(&mut self, topic: Arc<str>) {
        self.due = Some(match self.due.take() {
            None => Scope::Topics([topic].into()),
            Some(Scope::Topics(mut topics)) => {
                topics.insert(topic);
                Scope::of(topics)
            }
            Some(Scope::All) => Scope::All,
        });
    }

    pub fn suspect_all(&mut self) {
        self.due = Some(Scope::All);
    }

    /// Notes that the remote may have lost its retained messages: it has no session for the link,
    /// or its state is unknown.
    pub fn suspect_remote(&mut self) {
        self.is_remote_new = true;
    }

    pub fn is_remote_suspect(&self) -> bool {
        self.is_remote_new
    }

    /// Takes the topics whose retained messages are due for comparison. The flag is true if all
    /// topics are due and the remote may have lost its retained messages.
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

    fn local(value: Value<'_>, is_remote_unchanged: bool) -> Local<'_> {
        Local { value, provenance: Provenance::Here, is_remote_unchanged, expired_crc: None }
    }

    #[test]
    fn undated_value_replaces_a_local_write_or_deletion_only_if_it_has_changed() {
        let both_ways = link(json!({ "retained": "sync", "topics": ["t"], "send": ["t"] }));
        let cluster_link = LinkConfig { mqtt: None, ..both_ways.clone() };
        let theirs = Some(Value { payload: b"offline", written_ms: None });
        for (link, if_unchanged) in [(&cluster_link, None), (&both_ways, Some(Repair::Give))] {
            for payload in [&b"online"[..], b""] {
                let ours = |it| Some(local(Value { payload, written_ms: Some(5) }, it));
                assert_eq!(repair(link, true, "t", ours(true), theirs), if_unchanged);
                assert_eq!(repair(link, true, "t", ours(false), theirs), Some(Repair::Take));
            }
        }
    }

    #[test]
    fn expired_will_deletes_only_another_value_that_is_known_to_be_older() {
        let link = link(json!({ "retained": "sync", "send": ["up"] }));
        let deletion = local(Value { payload: b"", written_ms: Some(5) }, false);
        let ours = Some(Local { expired_crc: Some(crc32fast::hash(b"off")), ..deletion });
        for (payload, written_ms, expected) in [
            (&b"on"[..], Some(4), Some(Repair::Give)),
            (b"on", Some(6), None),
            (b"on", None, None),
            (b"off", Some(4), None),
            (b"off", Some(5), None),
            (b"off", None, None),
        ] {
            let theirs = Value { payload, written_ms };
            assert_eq!(repair(&link, true, "up", ours, Some(theirs)), expected, "{theirs:?}");
        }
    }

    #[test]
    fn retained_value_is_sent_only_if_the_remote_would_retain_it() {
        for (retain, remote_retains, expected) in
            [(true, true, Some(Repair::Give)), (true, false, None), (false, true, None)]
        {
            let link =
                link(json!({ "retained": "sync", "send": ["t/#"], "mqtt": { "retain": retain } }));
            let ours = local(Value { payload: b"1", written_ms: Some(1) }, false);
            assert_eq!(repair(&link, remote_retains, "t/1", Some(ours), None), expected);
        }
    }

    #[test]
    fn send_only_topic_never_adopts_the_remotes_retained_message() {
        let link = link(json!({ "retained": "sync", "send": ["up/#"] }));
        let value = |payload, written_ms| Value { payload, written_ms };
        let ours = Some(local(value(b"1", Some(5)), false));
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
    fn retained_reader_logins_pause_after_disconnecting_the_link_twice_and_resume_later() {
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
