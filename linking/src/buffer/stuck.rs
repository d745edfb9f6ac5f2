//! Describes the messages of a link buffer that wait for a retry.

use std::time::{Duration, Instant, SystemTime};

use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::reason::{Reason, ReasonWord, bounded};
use spanmq_link_protocol::send::Stuck;

use super::LinkBuffer;
use super::record::decode;

/// Failures that end sooner than this are not reported in the link's status.
const REPORTED_AFTER: Duration = Duration::from_secs(2);

/// Messages of one publisher that wait because the remote does not accept the oldest.
#[derive(Debug, Clone)]
pub struct StuckMessages {
    /// Identifies these messages on this node, until none of them waits.
    pub id: u64,
    /// The oldest message.
    pub oldest: MessageRecord,
    /// The number of messages that are known to wait, including the oldest.
    pub messages: usize,
    /// The sequence number of the newest of them.
    pub last: u64,
    /// The time of the first failure.
    pub since: SystemTime,
    /// The number of failed attempts.
    pub attempts: u32,
    /// The last failure.
    pub reason: Reason,
}

/// What keeps a link's messages from being sent, as far as the send engine knows.
#[derive(Debug, Clone, Default)]
pub(crate) struct Blocked {
    /// The last failure, if the remote has accepted nothing since an earlier one.
    pub(crate) refusal: Option<Reason>,
    /// The number of stuck messages, and a warning that names the oldest.
    pub(crate) messages: u64,
    pub(crate) warning: Option<Reason>,
}

impl LinkBuffer {
    pub(crate) fn blocked(&self) -> Blocked {
        let is_old = |since: Instant| since.elapsed() >= REPORTED_AFTER;
        let refusal = self.engine.trouble().filter(|it| is_old(it.0)).map(|it| it.1.clone());
        let all: Vec<_> = self.engine.stuck().filter(|it| is_old(it.since)).collect();
        let messages = all.iter().map(|it| it.messages as u64).sum();
        let oldest = all.iter().min_by_key(|it| it.since).and_then(|it| self.describe(it.clone()));
        let warning = oldest.map(|StuckMessages { oldest, reason, .. }| {
            let (client, topic) = (bounded(oldest.from.as_str()), bounded(&oldest.topic));
            let cause = reason.detail.as_deref().unwrap_or(reason.word.as_str());
            let detail = format!(
                "{messages} in all; the oldest is from {client} on {topic}; cause: {cause}"
            );
            Reason::of_this_node(ReasonWord::MessagesStuck, &detail)
        });
        Blocked { refusal, messages, warning }
    }

    pub(crate) fn describe(&self, stuck: Stuck) -> Option<StuckMessages> {
        let Stuck { id, first, last, messages, since, attempts, reason } = stuck;
        let (oldest, since) = (decode(self.message(first)?)?, SystemTime::now() - since.elapsed());
        Some(StuckMessages { id, oldest, messages, last, since, attempts, reason })
    }
}
