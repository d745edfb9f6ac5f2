//! Each node publishes to the home through `spanmq-forward`, which resends all unacknowledged
//! messages to the next primary. The primary detects these duplicates from its journal, as it does
//! for QoS 2.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use rand::Rng;
use spanmq_forward::{Command, Event, Item, Limits, Outcome, RangeOutcome, Receiver, Sender};

use super::{Bug, Node, World};

/// Maximum number of unacknowledged messages per publisher.
const WINDOW: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Record {
    /// The message's position in the session's queue. It stays the same when journal compaction
    /// copies the record.
    place: u64,
    publisher: usize,
    pub(super) message: u64,
}

pub(super) struct Publisher {
    stream: u64,
    queue: Sender<u64>,
    wire: Option<Wire>,
}

/// A publisher's connection to the primary of one epoch.
#[derive(Default)]
struct Wire {
    epoch: u64,
    frames: VecDeque<Vec<Item>>,
    answers: Vec<RangeOutcome>,
}

/// The primary's state for receiving messages from all publishers. It is discarded when the home's
/// epoch changes.
#[derive(Default)]
pub(super) struct Inbox {
    receivers: BTreeMap<usize, Receiver>,
    unanswered: VecDeque<Unanswered>,
}

struct Unanswered {
    /// The journal position that the mirrors must confirm before the primary acknowledges this
    /// message.
    end: u64,
    publisher: usize,
    stream: u64,
    sequence: u64,
}

impl Publisher {
    pub(super) fn new(stream: u64) -> Self {
        let mut queue = Sender::new(Limits::default(), 1);
        queue.set_replicated(true);
        Self { stream, queue, wire: None }
    }

    pub(super) fn hang_up(&mut self, now: Instant) {
        self.wire = None;
        self.queue.handle(now, Event::Down);
    }

    /// Connects if necessary, processes replies and publishes `message`. Returns the newly
    /// acknowledged messages.
    fn step(&mut self, now: Instant, epoch: u64, message: Option<u64>) -> Vec<u64> {
        let mut commands = Vec::new();
        if self.wire.as_ref().is_none_or(|wire| wire.epoch != epoch) {
            self.hang_up(now);
            commands = self.queue.handle(now, Event::Up);
        }
        let wire = self.wire.get_or_insert_with(|| Wire { epoch, ..Wire::default() });
        commands.extend(self.queue.handle(now, Event::Answers(std::mem::take(&mut wire.answers))));
        commands.extend(self.queue.handle(now, Event::Tick));
        if let Some(lane) = message.filter(|_| self.queue.stats().waiting < WINDOW) {
            // The simulation uses the `lane` field to carry the message ID.
            let item = Item { lane, plain: true, acknowledged: true, ..Item::default() };
            let append =
                Event::Append { item, token: Some(lane), elsewhere: false, from_link: false };
            commands.extend(self.queue.handle(now, append));
        }
        commands.extend(self.queue.flush(now));
        let mut acknowledged = Vec::new();
        for command in commands {
            match command {
                Command::Send(items) => wire.frames.push_back(items),
                Command::Done(message, Outcome::Held) => acknowledged.push(message),
                _ => {}
            }
        }
        acknowledged
    }
}

impl World {
    pub(super) fn publish(&mut self, at: usize) -> Result<(), String> {
        let message = self.random.random_ratio(1, 2).then(|| self.number());
        let node = &mut self.nodes[at];
        let acknowledged = node.publisher.step(self.now, node.known.epoch, message);
        self.acknowledged.extend(&acknowledged);
        self.check(acknowledged.iter())
    }

    /// The connection of `publisher`, if it leads to the primary on node `at`.
    fn wire(&mut self, publisher: usize, at: usize) -> Option<&mut Wire> {
        if !self.reaches(at, publisher) {
            return None;
        }
        let epoch = self.nodes[at].serving.as_ref().map(|_| self.nodes[at].disk.history.epoch())?;
        self.nodes[publisher].publisher.wire.as_mut().filter(|wire| wire.epoch == epoch)
    }

    pub(super) fn take_messages(&mut self, at: usize) {
        for publisher in 0..self.nodes.len() {
            let Some(items) = self.wire(publisher, at).and_then(|wire| wire.frames.pop_front())
            else {
                continue;
            };
            let stream = self.nodes[publisher].publisher.stream;
            let Node { serving: Some(serving), disk, .. } = &mut self.nodes[at] else { return };
            let received =
                serving.inbox.receivers.entry(publisher).or_default().items(stream, items);
            for Item { sequence, lane: message, .. } in received.deliver {
                let is_repeat = disk.has(message) && self.bug != Some(Bug::RepeatTakenAgain);
                if !is_repeat {
                    disk.messages.push_back(Record { place: disk.range().end, publisher, message });
                    serving.server.appended(disk.range().end);
                }
                let at_once = is_repeat && self.bug == Some(Bug::RepeatAnsweredAtOnce);
                let end = if at_once { 0 } else { disk.range().end };
                serving.inbox.unanswered.push_back(Unanswered { end, publisher, stream, sequence });
            }
            if let Some(wire) = self.wire(publisher, at) {
                wire.answers.extend(received.answers);
            }
        }
    }

    pub(super) fn answer_publishers(&mut self, at: usize, confirmed: u64) {
        while let Some(inbox) = self.nodes[at].serving.as_mut().map(|it| &mut it.inbox)
            && let Some(due) = inbox.unanswered.pop_front_if(|it| it.end <= confirmed)
        {
            let answer = (due.sequence..due.sequence + 1, Outcome::Held);
            inbox.receivers.entry(due.publisher).or_default().done(due.stream, answer.clone());
            if self.nodes[due.publisher].publisher.stream == due.stream {
                match self.wire(due.publisher, at) {
                    Some(wire) => wire.answers.push(answer),
                    None => self.nodes[due.publisher].publisher.hang_up(self.now),
                }
            }
        }
    }

    pub(super) fn check_order(&self) -> Result<(), String> {
        let queue: BTreeSet<_> =
            self.nodes[self.register.server as usize].disk.messages.iter().collect();
        let mut last = BTreeMap::new();
        match queue.into_iter().find(|it| last.insert(it.publisher, it.message) >= Some(it.message))
        {
            Some(record) => Err(format!("{record:?} is there twice, or out of order")),
            None => Ok(()),
        }
    }
}
