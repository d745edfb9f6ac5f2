//! Shows an operator the messages that wait for a retry, and retries or discards them on request.

use std::time::{Duration, Instant, SystemTime};

use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::reason::{Reason, ReasonWord, bounded};
use spanmq_link_protocol::send::Stuck;

use crate::Linking;
use crate::buffer::LinkBuffer;
use crate::outlet::decode;
use crate::registry::LinkState;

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

impl Blocked {
    fn of(buffer: &LinkBuffer) -> Self {
        let is_old = |since: Instant| since.elapsed() >= REPORTED_AFTER;
        let refusal = buffer.engine.trouble().filter(|it| is_old(it.0)).map(|it| it.1.clone());
        let all: Vec<_> = buffer.engine.stuck().filter(|it| is_old(it.since)).collect();
        let messages = all.iter().map(|it| it.messages as u64).sum();
        let oldest =
            all.iter().min_by_key(|it| it.since).and_then(|it| describe(buffer, it.clone()));
        let warning = oldest.map(|StuckMessages { oldest, reason, .. }| {
            let (client, topic) = (bounded(oldest.from.as_str()), bounded(&oldest.topic));
            let detail =
                format!("{messages} in all; the oldest is from {client} on {topic}: {reason}");
            Reason::of_this_node(ReasonWord::MessagesStuck, &detail)
        });
        Self { refusal, messages, warning }
    }
}

/// The status of a connected link whose remote has accepted nothing since `refusal`.
pub(crate) fn stalled(refusal: &Reason) -> Reason {
    let detail = format!("the link keeps them until the remote accepts one: {refusal}");
    Reason::of_this_node(ReasonWord::BacklogStalled, &detail)
}

fn describe(buffer: &LinkBuffer, stuck: Stuck) -> Option<StuckMessages> {
    let Stuck { id, first, messages, since, attempts, reason } = stuck;
    let (oldest, since) = (decode(buffer.message(first)?)?, SystemTime::now() - since.elapsed());
    Some(StuckMessages { id, oldest, messages, since, attempts, reason })
}

impl LinkState {
    /// While the buffer is locked, this returns the previous result.
    pub(crate) fn blocked(&self) -> Blocked {
        let Some(buffer) = self.buffer.read().clone() else { return Blocked::default() };
        let mut blocked = self.blocked.lock();
        if let Some(buffer) = buffer.try_lock() {
            *blocked = Blocked::of(&buffer);
        }
        blocked.clone()
    }
}

impl Linking {
    /// Returns at most `limit` groups of stuck messages of a link on this node, oldest first, and the
    /// number of all groups. May block on disk I/O.
    #[must_use]
    pub fn stuck(&self, link: &str, limit: usize) -> (Vec<StuckMessages>, usize) {
        let listed = self.with_buffer(link, |buffer| {
            let mut all: Vec<_> = buffer.engine.stuck().collect();
            all.sort_by_key(|it| it.since);
            let count = all.len();
            (all.into_iter().take(limit).filter_map(|it| describe(buffer, it)).collect(), count)
        });
        listed.unwrap_or_default()
    }

    /// Ends a link's pauses after failed logins and messages on this node. Returns false for an unknown
    /// link. May block on disk I/O.
    pub fn retry_now(&self, link: &str) -> bool {
        self.with_buffer(link, |buffer| buffer.engine.retry_now(Instant::now()));
        self.registry.get(link).map(|state| state.status.server().retry_now()).is_some()
    }

    /// Drops a group of stuck messages, or only its oldest. Returns their number. May block on disk I/O.
    #[must_use]
    pub fn discard_stuck(&self, link: &str, id: u64, all: bool) -> usize {
        self.with_buffer(link, |buffer| buffer.discard_stuck(id, all)).unwrap_or(0)
    }

    fn with_buffer<T>(&self, link: &str, work: impl FnOnce(&mut LinkBuffer) -> T) -> Option<T> {
        let state = self.registry.get(link)?;
        let buffer = state.buffer.read().clone()?;
        let result = work(&mut buffer.lock());
        state.wake();
        Some(result)
    }
}
