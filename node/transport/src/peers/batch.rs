//! The batch of messages that one worker produces for one peer in one tick.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_forward::{Command, Event, Item, Sender, Token};
use spanmq_mqtt::ports::{Done, Forward, Outcome, Outcomes};
use spanmq_queue::Gather;
use spanmq_reason_code::ReasonCode;
use spanmq_session::codec::{BurstRest, MessageWriter};
use spanmq_session::{Origin, QoS};

/// Encoded messages, and the callback for their outcomes.
pub(super) struct Batch {
    pub(super) entries: Vec<Entry>,
    pub(super) done: Done<Outcomes>,
}

/// One message of a [`Batch`], or a burst.
pub(super) struct Entry {
    /// The entry as it is put into the outbound queue. Its `message` is empty if encoding failed.
    pub(super) item: Item,
    pub(super) elsewhere: bool,
    /// The message came over a link, so the remote's buffer keeps it until it is acknowledged.
    pub(super) from_link: bool,
}

impl Batch {
    /// Encodes the messages into one buffer. This runs on the worker, because the messages are
    /// still in its CPU cache, and memory is cheapest to free on the thread that allocated it.
    pub(super) fn encode(
        forwards: Vec<Forward>,
        now: spanmq_clock::Instant,
        done: Done<Outcomes>,
    ) -> Self {
        let bytes = |it: &Forward| it.message.weight() + it.rest.bytes().len();
        let mut records = Vec::with_capacity(forwards.iter().map(bytes).sum());
        let mut writer = MessageWriter::new(now, &mut records);
        let mut places = Vec::with_capacity(forwards.len());
        for forward in &forwards {
            let first = writer.write(&forward.message).unwrap_or_else(|error| {
                tracing::error!(%error, "a message cannot be forwarded");
                0..0
            });
            places.push((first, writer.write_rest(&forward.rest)));
        }
        let records = Bytes::from(records);
        let entries = forwards.iter().zip(places).map(|(forward, (first, rest))| {
            let count = forward.rest.count();
            let rest = (count > 0).then(|| BurstRest { count, bytes: records.slice(rest) });
            Entry::new(forward, records.slice(first), rest)
        });
        Self { entries: entries.collect(), done }
    }

    /// Appends the messages to a queue. The batch is answered once they all have an outcome.
    pub(super) fn append_to(self, machine: &mut Sender<Waiting>) {
        let now = Instant::now();
        let (messages, Self { entries, done }) = (self.messages(), self);
        let awaited = entries.iter().map(|entry| &entry.item).filter(|item| item.acknowledged);
        // The batch is answered once `parts` outcomes have arrived. Count one extra, supplied at
        // the end of this function, so that a batch of only unacknowledged messages is answered
        // too.
        let parts = awaited.map(Item::messages).sum::<usize>() + 1;
        let gather = Arc::new(Mutex::new(Gather::new(vec![Outcome::Held; messages], parts, done)));
        let waiting = |indexes| Waiting { gather: gather.clone(), indexes };
        let mut indexes = 0..0;
        for Entry { item, elsewhere, from_link } in entries {
            indexes = indexes.end..indexes.end + item.messages();
            let token = item.acknowledged.then(|| waiting(indexes.clone()));
            if item.message.is_empty() {
                let too_large = Outcome::Refused(ReasonCode::PACKET_TOO_LARGE);
                token.into_iter().for_each(|token| token.answer(too_large));
                continue;
            }
            let commands = machine.handle(now, Event::Append { item, token, elsewhere, from_link });
            // Execute only the commands that report a message's outcome, such as a refusal.
            // Appending yields no frames to send, and trimming the spool can wait.
            for command in commands {
                if let Command::Done(token, outcome) = command {
                    token.answer(outcome);
                }
            }
        }
        waiting(messages..messages + 1).answer(Outcome::Held);
    }

    /// Returns the size with which the batch counts against the limit of a queue.
    pub(super) fn bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.item.weight()).sum()
    }

    /// Returns the total number of messages in all entries.
    pub(super) fn messages(&self) -> usize {
        self.entries.iter().map(|entry| entry.item.messages()).sum()
    }
}

impl Entry {
    fn new(forward: &Forward, message: Bytes, rest: Option<BurstRest>) -> Self {
        let text = |text: &Arc<str>| text.to_string();
        let item = Item {
            sequence: 0,
            lane: forward.lane,
            plain: forward.plain,
            groups: forward.groups.iter().map(|(g, f)| (text(g), text(f))).collect(),
            acknowledged: forward.message.qos != QoS::AtMostOnce,
            message,
            rest: rest.map(Box::new),
            is_fanned_out: forward.is_fanned_out,
        };
        let from_link = forward.message.origin != Origin::Local;
        Self { item, elsewhere: forward.elsewhere, from_link }
    }
}

/// Stands for a range of a batch's messages whose outcome is not known yet. It is used to report
/// their outcome to the batch.
pub(super) struct Waiting {
    gather: Arc<Mutex<Gather<Outcome, Done<Outcomes>>>>,
    indexes: Range<usize>,
}

impl Waiting {
    /// Records `outcome` for each message of the range, and completes the batch if no other outcome
    /// is pending.
    pub(super) fn answer(self, outcome: Outcome) {
        let mut gather = self.gather.lock();
        if let Some((done, all)) = self.indexes.filter_map(|it| gather.add([(it, outcome)])).last()
        {
            done.answer(Outcomes::Each(all));
        }
    }
}

impl Token for Waiting {
    fn part(&self, index: usize) -> Self {
        let index = self.indexes.start + index;
        Self { gather: self.gather.clone(), indexes: index..index + 1 }
    }
}
