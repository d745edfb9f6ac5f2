//! The *hand-over*: the last records of a primary that stops by plan. They hold the session state
//! that is otherwise only in memory (decision 42).
//!
//! Each message is written once, before the first session that needs it, so any prefix is usable.
//! The fields of the serialized types are the stored format; a change needs a new tag.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;
use spanmq_session::codec::{RECORD_BYTES_MAX, encode_message};
use spanmq_session::{InboxEntry, Message, MessageId, QoS, SubscriptionIds};

use super::record::{self, HANDOVER_PREFIX, Read};
use crate::clock::expiry_clock_ms;
use crate::ports::Client;
use crate::query::DeniedAction;

/// Tag: the record of a message body follows.
const MESSAGE: u8 = 0;
/// Tag: a [`Volatile`] follows.
const SESSION: u8 = 1;
/// A hand-over of this size takes no further queues, because the home's clients wait for it.
const BYTES_MAX: usize = 256 << 20;
/// The limit for decoding a record. bincode counts numbers at their full width.
const DECODED_MAX: usize = 8 * RECORD_BYTES_MAX;

pub(crate) type Messages = HashMap<MessageId, Arc<Message>>;

/// The state of one session that is not journaled while its primary runs.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Volatile {
    /// The last login, against which the access rules are checked while the client is offline.
    pub(crate) client: Arc<Client>,
    pub(crate) qos0: Vec<InboxEntry>,
    pub(crate) replays: Vec<SavedReplay>,
    pub(crate) dropped: u64,
    pub(crate) is_full: bool,
    pub(crate) denied: Vec<DeniedAction>,
}

/// The position of an unfinished replay of retained messages.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedReplay {
    pub(crate) filter: String,
    pub(crate) qos: QoS,
    pub(crate) ids: SubscriptionIds,
    pub(crate) no_local: bool,
    /// The next shard of the retained store. A topic is in the same shard on every node.
    pub(crate) cursor: Option<usize>,
    /// The topics before `cursor` that are still to be sent.
    pub(crate) unsent: Vec<Arc<str>>,
    /// The topics that were sent out of turn.
    pub(crate) early: Vec<Arc<str>>,
    pub(crate) restarts_left: u8,
    /// Whether the session's queue has overflowed during the replay.
    pub(crate) has_lost: bool,
}

/// Encodes the hand-over of one home.
#[derive(Default)]
pub(crate) struct Writer {
    records: Vec<Vec<u8>>,
    written: HashSet<MessageId>,
    bytes: usize,
    dropped: usize,
}

impl Writer {
    /// Adds a session and the messages of its queue. Returns how many QoS 0 messages did not fit.
    pub(crate) fn add(&mut self, mut session: Volatile, messages: &[Arc<Message>]) -> usize {
        if self.bytes < BYTES_MAX
            && let Some(record) = encode(&session)
        {
            messages.iter().for_each(|message| self.add_message(message));
            self.push(record);
            return 0;
        }
        let dropped = std::mem::take(&mut session.qos0).len();
        session.dropped += dropped as u64;
        self.dropped += dropped;
        // A replay that starts over needs no lists of topics.
        for replay in &mut session.replays {
            (replay.cursor, replay.unsent, replay.early) = (Some(0), Vec::new(), Vec::new());
        }
        self.records.extend(encode(&session));
        dropped
    }

    fn add_message(&mut self, message: &Message) {
        if !self.written.insert(message.id) {
            return;
        }
        let prefix = record::body_prefix(expiry_clock_ms());
        let mut record = [&HANDOVER_PREFIX[..], &[MESSAGE], &prefix].concat();
        // The next primary counts a message that is too large for a record as lost.
        if encode_message(message, Instant::now(), &mut record).is_ok() {
            self.push(record);
        }
    }

    fn push(&mut self, record: Vec<u8>) {
        self.bytes += record.len();
        self.records.push(record);
    }

    pub(super) fn finish(self) -> Vec<Vec<u8>> {
        if self.dropped > 0 {
            tracing::warn!(
                dropped = self.dropped,
                "a home has too many queued QoS 0 messages to keep all of them in a move or restart"
            );
        }
        self.records
    }
}

/// Returns `None` if the session is too large for a record.
fn encode(session: &Volatile) -> Option<Vec<u8>> {
    let mut record = [&HANDOVER_PREFIX[..], &[SESSION]].concat();
    bincode::serde::encode_into_std_write(session, &mut record, bincode::config::standard())
        .ok()?;
    Some(record).filter(|it| it.len() <= RECORD_BYTES_MAX)
}

/// Decodes a hand-over. Unreadable records are skipped, because the home can be served without them.
pub(super) fn read(records: impl IntoIterator<Item = Vec<u8>>) -> (Vec<Volatile>, Messages) {
    let (mut sessions, mut messages, mut skipped) = (Vec::new(), Messages::new(), 0_u64);
    let (now, now_ms) = (Instant::now(), expiry_clock_ms());
    let config = bincode::config::standard().with_limit::<DECODED_MAX>();
    for bytes in records {
        match bytes.strip_prefix(&HANDOVER_PREFIX) {
            Some([MESSAGE, rest @ ..]) => match record::decode(rest, now, now_ms) {
                Ok(Read::Body(message)) => drop(messages.insert(message.id, message.into())),
                _ => skipped += 1,
            },
            Some([SESSION, rest @ ..]) => match bincode::serde::decode_from_slice(rest, config) {
                Ok((session, _)) => sessions.push(session),
                Err(_) => skipped += 1,
            },
            _ => skipped += 1,
        }
    }
    if skipped > 0 {
        tracing::warn!(skipped, "journal records with queued QoS 0 messages cannot be read");
    }
    (sessions, messages)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A session with one QoS 0 message, one replay and one denial, in its stored form.
    fn golden() -> Vec<u8> {
        let client = b"\x01c\0\0\0\x01l\x01z\x01\x01p\0\0\x07\0";
        let replays = b"\x01\x01#\x01\0\0\x01\x09\x01\x01a\x01\x01b\x02\0";
        let qos0 = [&[1, 5][..], &[3; 16], &[40, 0, 0, 0, 0]].concat();
        [&[1, 9, 1][..], client, &qos0, replays, &[6, 1], b"\x01\x01\x01t\x01r\x02\x03"].concat()
    }

    fn session() -> Volatile {
        read([golden()]).0.remove(0)
    }

    #[test]
    fn stored_format_of_a_session_is_stable() {
        let session = session();
        assert_eq!((&*session.client.principal, session.qos0[0].seq), ("p", 5));
        assert_eq!((session.replays[0].cursor, &*session.replays[0].unsent[0]), (Some(9), "a"));
        assert_eq!((session.dropped, session.denied[0].at_ms), (6, 3));
        assert_eq!(encode(&session), Some(golden()));
    }

    #[test]
    fn truncated_records_are_skipped() {
        let records = (0..=golden().len()).map(|len| golden()[..len].to_vec());
        assert_eq!(read(records).0, [session()]);
    }

    #[test]
    fn full_handover_counts_dropped_messages_and_restarts_replays() {
        let mut writer = Writer { bytes: BYTES_MAX, ..Writer::default() };
        assert_eq!(writer.add(session(), &[]), 1);
        let kept = read(writer.finish()).0.remove(0);
        assert_eq!((kept.qos0.len(), kept.dropped, kept.replays[0].cursor), (0, 7, Some(0)));
    }
}
