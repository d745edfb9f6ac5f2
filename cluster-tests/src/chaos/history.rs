//! The history of a run: one event per line, ordered by the suite's monotonic clock.
//!
//! The checkers see nothing but the history. To verify a verdict, read the history or run
//! `cluster-tests check DIR` on it.

use std::collections::{BTreeMap, HashMap};
use std::io::{BufRead, Write};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The type of an event: the start or result of an operation, or an observation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// An operation begins.
    Invoke,
    /// The operation succeeded.
    Ok,
    /// The operation was refused and had no effect.
    Fail,
    /// The outcome of the operation is unknown, after a timeout or a lost connection.
    Info,
    /// A message arrived.
    Recv,
    /// A fault began or ended.
    Nemesis,
    /// A sample of a node's state, or a marker of the run's progress.
    State,
}

/// The operation or observation that an event records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Op {
    Connect,
    Disconnect,
    /// A device leaves its connection `s` open, and changes region. This succeeds when the node closes
    /// that connection, and fails if the device does so first.
    Abandon,
    Subscribe,
    Unsubscribe,
    Publish,
    Deliver,
    /// The arrival of a `Publish` that deletes a retained value. It is empty, so its publisher and
    /// number are unknown.
    Cleared,
    /// A publish that its workload's own checker judges, not P1 to P4 and P13.
    Write,
    /// The arrival of a `Write` at a subscriber, or of any message at HTTP or Kafka.
    Seen,
    LinkCreate,
    LinkUpdate,
    LinkDelete,
    LinkRead,
    /// The observer saw that a link opened a connection to `node`. It was opened at most
    /// `value.within_us` microseconds before this event.
    LinkDialed,
    /// A fault begins. `key` is its step number, and `value` names it and the affected nodes.
    Fault,
    /// A fault ended. `value.effective` and `value.details` record its actual effect.
    Healed,
    /// A phase of the run begins. `key` is `load`, `faults`, `heal`, `drain` or `done`.
    Phase,
    /// A sample of a node's Raft state.
    Raft,
    /// The node that serves each session of a cluster, by client ID, as `GET /clients` reports it.
    Sessions,
    /// `node` logged that it adopted a home whose only copy was unreachable. That happened at most
    /// `value.within_us` microseconds before this event.
    Adopted,
    /// The whole route table of a node.
    Routes,
    /// All retained values that a new subscriber receives from a node.
    Retained,
    /// The wait for a component to recover has ended (P12). `key` names the component.
    Recovered,
    /// A node's thread count, file descriptors, memory use and logged errors.
    Health,
    /// A [`Usage`] of `node`.
    Usage,
    /// Whether the healthy `node` `admits` the session named in `key`, while the cluster is degraded.
    Admission,
    /// Whether `node` reported itself as `ready`, whether it `admits` a new client, and otherwise whether
    /// it `has_alarm` about being slow.
    Readiness,
    /// The `state` of a link's retained sync, just before the retained values were read.
    RetainedSync,
    /// The arrival of a message at the holder of a backlog that may outgrow the room.
    Kept,
    /// Such a holder has read all that it can, up to the message `s`.
    Fetched,
    /// Its node has closed its connection with `code`, and had used up to `peak_bytes` of memory.
    Closed,
    /// The alarm `messages_lost` names it.
    Alarm,
    /// The history is incomplete, for the reason in `key`.
    Incomplete,
}

/// Why the connection of a device ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    /// The node or the network closed it.
    Closed,
    /// The device gave up on a PINGRESP.
    PingTimeout,
    /// The plan made the device crash, and it returns.
    Crashed,
    /// The plan made the device crash, and it does not return.
    SwitchedOff,
}

/// A sample of the resources and counters of one node process.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    pub pid: u32,
    pub memory_bytes: u64,
    pub threads: u64,
    /// The cores of the machine, on which the number of threads depends.
    pub cores: u64,
    pub data_bytes: u64,
    /// The part of `data_bytes` that the buffers of links take.
    pub link_file_bytes: u64,
    /// The bytes of the messages that wait in those buffers, if the node has answered.
    pub link_held_bytes: Option<u64>,
    /// The homes of the whole cluster, without spare homes.
    pub homes: u64,
    /// How many homes this process has handed over or taken over.
    pub home_moves: u64,
    /// The bytes that all nodes of cluster `a` have sent to `b`, as the proxies count them.
    pub line_bytes: u64,
    /// Messages that full session queues have dropped.
    pub queue_drops: u64,
    /// Acknowledged messages that are counted as lost, for the reason `queue_full`.
    pub lost_when_full: u64,
    /// The same for the reason `disconnected`.
    pub lost_by_disconnect: u64,
    pub links: BTreeMap<String, LinkUsage>,
}

/// What one node reports about a link.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkUsage {
    pub is_running: bool,
    /// Messages that the full buffer has dropped.
    pub overflowed: u64,
    /// Messages that were dropped or have failed, for any reason.
    pub given_up: u64,
    /// `DROPPED` in `link show`, for the whole cluster. Only one node's samples have it.
    pub shown_dropped: Option<u64>,
}

/// One line of `history.jsonl`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Microseconds since the run began.
    pub t_us: u64,
    pub kind: Kind,
    /// The actor: an MQTT client ID, a REST client, `nemesis` (the fault injector) or `observer`.
    pub proc: String,
    pub op: Op,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key: String,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub value: Value,
    /// The node that the event concerns, as `cluster/node`; empty if it concerns no single node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// The revision of a link's configuration: the Raft index of its last change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rev: Option<u64>,
}

impl Event {
    /// The cluster part of the event's node name.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.node.split('/').next().unwrap_or_default()
    }

    /// A numeric field of `value`, or 0 if it is missing.
    #[must_use]
    pub fn number(&self, field: &str) -> u64 {
        self.value[field].as_u64().unwrap_or(0)
    }

    /// A boolean field of `value`, or false if it is missing.
    #[must_use]
    pub fn flag(&self, field: &str) -> bool {
        self.value[field].as_bool().unwrap_or(false)
    }
}

/// Reads a history.
///
/// # Errors
/// If the input cannot be read, or a line is not an event. The error gives the line number.
pub fn read(input: impl BufRead) -> anyhow::Result<Vec<Event>> {
    use anyhow::Context as _;
    let parsed = input.lines().enumerate().map(|(number, line)| {
        let line = line.context("the history cannot be read")?;
        serde_json::from_str(&line)
            .with_context(|| format!("line {} of the history is not an event", number + 1))
    });
    parsed.collect()
}

/// Writes a history.
///
/// # Errors
/// When the file cannot be written.
pub fn write(history: &[Event], mut output: impl Write) -> anyhow::Result<()> {
    for event in history {
        serde_json::to_writer(&mut output, event)?;
        output.write_all(b"\n")?;
    }
    Ok(output.flush()?)
}

/// How an operation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Ok,
    Fail,
    Unknown,
}

/// An operation with its beginning and its end.
#[derive(Debug, Clone)]
pub struct Operation<'a> {
    pub invoke: &'a Event,
    /// The completion event, or `None` if the run ended first.
    pub end: Option<&'a Event>,
    pub outcome: Outcome,
}

impl Operation<'_> {
    #[must_use]
    pub fn start_us(&self) -> u64 {
        self.invoke.t_us
    }

    /// The time at which the operation completed, or `u64::MAX` if its outcome is unknown.
    #[must_use]
    pub fn end_us(&self) -> u64 {
        match (self.outcome, self.end) {
            (Outcome::Ok | Outcome::Fail, Some(end)) => end.t_us,
            _ => u64::MAX,
        }
    }
}

/// Pairs each invocation with its completion, by process, operation, key and sequence number `s`.
#[must_use]
pub fn operations(history: &[Event]) -> Vec<Operation<'_>> {
    let mut open: HashMap<(&str, Op, &str, u64), usize> = HashMap::new();
    let mut all: Vec<Operation<'_>> = Vec::new();
    for event in history {
        let id = (event.proc.as_str(), event.op, event.key.as_str(), event.number("s"));
        let outcome = match event.kind {
            Kind::Invoke => {
                open.insert(id, all.len());
                all.push(Operation { invoke: event, end: None, outcome: Outcome::Unknown });
                continue;
            }
            Kind::Ok => Outcome::Ok,
            Kind::Fail => Outcome::Fail,
            Kind::Info => Outcome::Unknown,
            Kind::Recv | Kind::Nemesis | Kind::State => continue,
        };
        if let Some(at) = open.remove(&id) {
            all[at].end = Some(event);
            all[at].outcome = outcome;
        }
    }
    all
}

/// The start time, end time and start event of each fault. An unfinished fault ends at `u64::MAX`.
#[must_use]
pub fn faults(history: &[Event]) -> Vec<(u64, u64, &Event)> {
    let ended = |begun: &Event| {
        let end = history.iter().find(|e| e.op == Op::Healed && e.key == begun.key);
        end.map_or(u64::MAX, |end| end.t_us)
    };
    let begun = history.iter().filter(|event| event.op == Op::Fault);
    begun.map(|event| (event.t_us, ended(event), event)).collect()
}

/// The `LinkDialed` events whose connection may have been opened between `from_us` and `until_us`.
/// Connections are detected by polling, so an event may be later than the opening.
pub fn dials(history: &[Event], from_us: u64, until_us: u64) -> impl Iterator<Item = &Event> {
    history.iter().filter(move |event| {
        event.op == Op::LinkDialed
            && from_us <= event.t_us
            && event.t_us.saturating_sub(event.number("within_us")) <= until_us
    })
}

/// The samples of the nodes' usage, each with its event.
#[must_use]
pub fn usages(history: &[Event]) -> Vec<(&Event, Usage)> {
    let samples = history.iter().filter(|event| event.op == Op::Usage);
    samples.filter_map(|event| Some((event, Usage::deserialize(&event.value).ok()?))).collect()
}

/// The start time of the phase `name`.
#[must_use]
pub fn phase(history: &[Event], name: &str) -> Option<u64> {
    history.iter().find(|event| event.op == Op::Phase && event.key == name).map(|event| event.t_us)
}

#[cfg(test)]
pub(crate) mod build {
    //! Builders of synthetic histories for the checkers' tests.

    use super::*;

    /// Builds an event on node `a/n1` at `at` milliseconds.
    pub(crate) fn event(at: u64, kind: Kind, proc: &str, op: Op, key: &str, value: Value) -> Event {
        let (proc, key) = (proc.to_owned(), key.to_owned());
        let node = "a/n1".to_owned();
        Event { t_us: at * 1_000, kind, proc, op, key, value, node, rev: None }
    }

    impl Event {
        pub(crate) fn on(mut self, node: &str) -> Self {
            node.clone_into(&mut self.node);
            self
        }

        pub(crate) fn rev(mut self, rev: u64) -> Self {
            self.rev = Some(rev);
            self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::build::event;
    use super::*;
    use serde_json::json;

    #[test]
    fn history_round_trips_through_json_lines() {
        let history = vec![
            event(1, Kind::Invoke, "p", Op::Publish, "t", json!({"s": 1})),
            event(2, Kind::State, "observer", Op::Raft, "", json!({"term": 3})).rev(9),
        ];
        let mut file = Vec::new();
        write(&history, &mut file).expect("written");
        assert_eq!(read(&file[..]).expect("read"), history);
        assert!(read(&b"{}\n"[..]).expect_err("no event").to_string().contains("line 1"));
    }

    #[test]
    fn operation_without_completion_has_an_unknown_outcome() {
        let history = vec![
            event(1, Kind::Invoke, "p", Op::Publish, "t", json!({"s": 1})),
            event(2, Kind::Invoke, "p", Op::Publish, "t", json!({"s": 2})),
            event(3, Kind::Ok, "p", Op::Publish, "t", json!({"s": 2, "code": 0})),
        ];
        let found = operations(&history);
        assert_eq!((found[0].outcome, found[0].end_us()), (Outcome::Unknown, u64::MAX));
        assert_eq!((found[1].outcome, found[1].end_us()), (Outcome::Ok, 3_000));
    }
}
