//! Reconstructs sessions and messages from a history, for the delivery and order checkers.

use std::collections::{BTreeMap, HashMap};

use spanmq_test_checks::matches;

use crate::chaos::history::{
    Event, Kind, Op, Operation, Outcome, dials, faults, operations, usages,
};
use crate::chaos::plan::BANDWIDTH;

/// How long after an adoption a client may still be connected to the home's former primary.
const DEPOSED_US: u64 = 15_000_000;

/// Identifies a message by its publisher's name and its sequence number.
pub(crate) type MessageId<'a> = (&'a str, u64);

/// A message as its publisher saw it.
pub(crate) struct Message<'a> {
    pub(crate) operation: Operation<'a>,
    pub(crate) qos: u64,
    /// Number of the publisher's connection on which the message was first sent.
    pub(crate) connection: u64,
}

impl Message<'_> {
    pub(crate) fn topic(&self) -> &str {
        &self.operation.invoke.key
    }

    /// Whether the broker accepted the message with a successful QoS 1 or 2 acknowledgement.
    pub(crate) fn acknowledged(&self) -> bool {
        self.operation.outcome == Outcome::Ok && self.qos > 0
    }
}

/// A subscription, with the interval during which it was certainly active.
pub(crate) struct Subscription<'a> {
    pub(crate) filter: &'a str,
    pub(crate) qos: u64,
    pub(crate) from_us: u64,
    pub(crate) until_us: u64,
}

/// A delivery to a subscriber. `epoch` counts how often its session had been reset by then.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Receipt<'a> {
    pub(crate) event: &'a Event,
    pub(crate) epoch: u32,
}

impl<'a> Receipt<'a> {
    pub(crate) fn id(&self) -> MessageId<'a> {
        (self.event.value["p"].as_str().unwrap_or_default(), self.event.number("s"))
    }
}

/// One subscriber's session.
#[derive(Default)]
pub(crate) struct Session<'a> {
    pub(crate) persistent: bool,
    pub(crate) cluster: &'a str,
    pub(crate) subscriptions: Vec<Subscription<'a>>,
    pub(crate) receipts: Vec<Receipt<'a>>,
    /// Arrivals of messages that delete a retained value.
    pub(crate) deletions: Vec<&'a Event>,
    /// Times at which the client's connection was lost or closed.
    pub(crate) disconnects: Vec<u64>,
    /// Times at which the client reconnected and found that its persistent session was lost.
    pub(crate) forgotten: Vec<u64>,
    /// Times at which the session was taken over from a node that may have been unreachable.
    pub(crate) takeovers: Vec<u64>,
    /// Those of the `takeovers` that follow an observed adoption.
    pub(crate) adoptions: Vec<u64>,
    /// Time and node of each successful or unanswered CONNECT. The session is on one of these
    /// nodes, unless its home has moved.
    connects: Vec<(u64, &'a str)>,
    node: &'a str,
    epoch: u32,
}

/// The sessions, messages and fault intervals of a history.
pub(crate) struct Overview<'a> {
    pub(crate) sessions: BTreeMap<&'a str, Session<'a>>,
    pub(crate) messages: HashMap<MessageId<'a>, Message<'a>>,
    /// Start and end of each fault that may break a connection.
    pub(crate) faults: Vec<(u64, u64)>,
    /// The intervals in each of which a link has opened a connection.
    pub(crate) dials: Vec<(u64, u64)>,
    /// Start and end of each fault that cut connections between the nodes of cluster `a`.
    pub(crate) peer_cuts: Vec<(u64, u64)>,
    /// Start and end of each fault that killed and restarted a process.
    pub(crate) restarts: Vec<(u64, u64)>,
    /// Start and end of each disk fault, during which a node may fail to store session messages.
    pub(crate) disks: Vec<(u64, u64)>,
    /// Start and end of each fault that disabled or deleted the link between the clusters, and the
    /// cluster that must keep its messages if this is a cluster link.
    pub(crate) unlinked: Vec<(u64, u64, Option<&'static str>)>,
    /// Start and end of each fault that limited bandwidth. Unlike with other faults, the checkers
    /// tolerate no lost or duplicated message because of it.
    pub(crate) slow_lines: Vec<(u64, u64)>,
    /// For each move of a home to a new primary: its cluster, and the interval in which it
    /// happened.
    pub(crate) moves: Vec<(&'a str, u64, u64)>,
}

impl<'a> Overview<'a> {
    pub(crate) fn of(history: &'a [Event]) -> Self {
        let intervals = |starts: &[&str]| -> Vec<(u64, u64)> {
            let named = faults(history).into_iter().filter(|(_, _, event)| {
                let name = event.value["fault"].as_str().unwrap_or_default();
                starts.iter().any(|start| name.starts_with(start))
            });
            named.map(|(from, until, _)| (from, until)).collect()
        };
        let slow_lines = intervals(&[BANDWIDTH]);
        let mut windows = intervals(&[""]);
        windows.retain(|window| !slow_lines.contains(window));
        let mut sessions: BTreeMap<&str, Session<'_>> = BTreeMap::new();
        for event in history {
            sessions.entry(&event.proc).or_default().take(event, &windows);
        }
        // Keep the sessions of publishers too, because their disconnects explain duplicates.
        sessions.retain(|_, s| !s.node.is_empty() || !s.receipts.is_empty());
        for adoption in history.iter().filter(|event| event.op == Op::Adopted) {
            sessions.values_mut().for_each(|session| session.adopted(adoption));
        }
        let publishes = operations(history).into_iter().filter(|o| o.invoke.op == Op::Publish);
        let messages = publishes.map(|operation| {
            let invoke = operation.invoke;
            let (qos, connection) = (invoke.number("qos"), invoke.number("c"));
            ((invoke.proc.as_str(), invoke.number("s")), Message { operation, qos, connection })
        });
        let restarts = intervals(&[
            "N8",
            "N10 boot",
            "N12",
            "N13",
            "N15",
            "N18",
            "N19",
            "N14 shrinkage, Killed",
            "N16 link RemoteRestarts",
        ]);
        let disks = intervals(&["N11", "N21 backlog for"]);
        let unlinked =
            [("Disabled", Some("b")), ("RemoteDisabled", Some("a")), ("Recreated", None)];
        let unlinked = Vec::from_iter(unlinked.into_iter().flat_map(|(what, keeper)| {
            let all = intervals(&[&format!("N16 link {what}")]).into_iter();
            all.map(move |(from, until)| (from, until, keeper))
        }));
        Self {
            sessions,
            messages: messages.collect(),
            faults: windows,
            dials: dials(history, 0, u64::MAX)
                .map(|it| (it.t_us.saturating_sub(it.number("within_us")), it.t_us))
                .collect(),
            peer_cuts: intervals(&["N1 ", "N2 ", "N3 ", "N4 ", "N5 ", "N25 "]),
            restarts,
            disks,
            unlinked,
            slow_lines,
            moves: moves(history),
        }
    }
}

/// Finds when homes got a new primary, from the periodic samples of each node's Raft status. A move
/// lies between the first sample that shows it and the same node's previous sample.
///
/// The count of moves falls when a home ends, so each sample is compared with the one that has the
/// highest applied index so far.
fn moves(history: &[Event]) -> Vec<(&str, u64, u64)> {
    let (mut newest, mut asked_at, mut moves) = (HashMap::new(), HashMap::new(), Vec::new());
    for event in history.iter().filter(|event| event.op == Op::Raft) {
        let (count, before) =
            (event.number("home_moves"), asked_at.insert(&event.node, event.t_us));
        let sample = (event.number("applied"), count);
        let newest = newest.entry(event.cluster()).or_insert(sample);
        if sample > *newest {
            if count > newest.1 {
                moves.push((event.cluster(), before.unwrap_or(0), event.t_us));
            }
            *newest = sample;
        }
    }
    if newest.is_empty() { counted_moves(history) } else { moves }
}

/// Finds the moves of a release build, whose Raft status is not sampled, from its metrics.
fn counted_moves(history: &[Event]) -> Vec<(&str, u64, u64)> {
    let (mut last, mut moves) = (HashMap::new(), Vec::new());
    for (event, usage) in usages(history) {
        let before = last.insert(usage.pid, (event.t_us, usage.home_moves));
        let before = before.filter(|(_, count)| usage.home_moves > *count);
        moves.extend(before.map(|(from, _)| (event.cluster(), from, event.t_us)));
    }
    moves
}

impl<'a> Session<'a> {
    fn take(&mut self, event: &'a Event, faults: &[(u64, u64)]) {
        match (event.op, event.kind) {
            (Op::Connect, Kind::Ok) => {
                self.moved(event, faults);
                self.connected(event);
            }
            (Op::Connect, Kind::Info) => self.moved(event, faults),
            (Op::Disconnect, _) => self.disconnects.push(event.t_us),
            (Op::Subscribe, Kind::Ok) => self.subscriptions.push(Subscription {
                filter: &event.key,
                qos: event.number("qos"),
                from_us: event.t_us,
                until_us: u64::MAX,
            }),
            (Op::Unsubscribe, Kind::Invoke) => self.end(&event.key, event.t_us),
            // Skip deliveries with the retain flag: they result from subscribing, not publishing.
            (Op::Deliver, Kind::Recv) if !event.flag("retain") => {
                self.receipts.push(Receipt { event, epoch: self.epoch });
            }
            (Op::Cleared, Kind::Recv) => self.deletions.push(event),
            _ => {}
        }
    }

    /// Records a CONNECT, and a takeover if the session's old node may have been unreachable. After
    /// a takeover, the messages queued on the old node arrive as one late, ordered batch, and QoS 2
    /// may be duplicated (docs/guarantees.md). An unanswered CONNECT may also have moved the
    /// session.
    fn moved(&mut self, event: &'a Event, faults: &[(u64, u64)]) {
        let left = self.disconnects.last().copied().unwrap_or(0);
        let hit = faults.iter().any(|(from, until)| *from <= event.t_us && left <= *until);
        if hit && self.connects.iter().any(|(_, node)| *node != event.node) {
            self.takeovers.push(event.t_us);
        }
        self.connects.push((event.t_us, &event.node));
    }

    /// Records a takeover if the session may be in the home that was adopted, whichever client
    /// asked for that home and through whichever node. The adoption ends the connections of all its
    /// sessions, so a client that stayed connected is not affected.
    fn adopted(&mut self, adoption: &Event) {
        let from = adoption.t_us.saturating_sub(adoption.number("within_us"));
        let Some(&(back, _)) = self.connects.iter().find(|(at, _)| *at >= from) else { return };
        let left = self.disconnects.iter().rfind(|at| **at <= back);
        if self.persistent
            && self.cluster == adoption.cluster()
            && left.is_some_and(|at| *at <= adoption.t_us + DEPOSED_US)
        {
            self.adoptions.push(back);
            if !self.takeovers.contains(&back) {
                self.takeovers.push(back);
            }
        }
    }

    /// Whether the session was on `node` for the whole interval, unless its home has moved.
    pub(crate) fn stays_at(&self, node: &str, from_us: u64, until_us: u64) -> bool {
        let mut before = self.connects.iter().filter(|(at, _)| *at < until_us);
        // Require that all CONNECTs until the interval's end went to `node`, because a session may
        // move to any node that its client connects to.
        before.clone().any(|(at, _)| *at <= from_us) && before.all(|(_, at)| *at == node)
    }

    fn connected(&mut self, event: &'a Event) {
        let first = self.node.is_empty();
        let present = event.flag("present");
        self.persistent = event.flag("persistent");
        self.cluster = event.cluster();
        if !first && !present {
            self.epoch += 1;
            if self.persistent {
                self.forgotten.push(event.t_us);
            }
            self.subscriptions.iter_mut().for_each(|s| s.until_us = s.until_us.min(event.t_us));
        }
        self.node = &event.node;
    }

    fn end(&mut self, filter: &str, at_us: u64) {
        let open = self.subscriptions.iter_mut().filter(|s| s.filter == filter);
        open.for_each(|subscription| subscription.until_us = subscription.until_us.min(at_us));
    }

    /// The matching subscription with the highest QoS that was certainly active throughout the
    /// publish.
    pub(crate) fn wanted(&self, message: &Message<'_>) -> Option<&Subscription<'a>> {
        let (from, until) = (message.operation.start_us(), message.operation.end_us());
        let was_active = |s: &&Subscription<'_>| {
            s.from_us <= from && until <= s.until_us && matches(s.filter, message.topic())
        };
        self.subscriptions.iter().filter(was_active).max_by_key(|s| s.qos)
    }
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn checker_matches_topic_filters_as_the_mqtt_specification_requires() {
        for (filter, topic) in
            [("a/#", "a"), ("a/#", "a/b/c"), ("+/b", "a/b"), ("#", "a"), ("+/", "a/")]
        {
            assert!(matches(filter, topic), "{filter} {topic}");
        }
        for (filter, topic) in
            [("a/+", "a"), ("a", "a/b"), ("a/b", "a"), ("#", "$SYS/x"), ("+", "a/b")]
        {
            assert!(!matches(filter, topic), "{filter} {topic}");
        }
    }
}
