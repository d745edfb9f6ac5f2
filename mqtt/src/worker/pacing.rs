//! Keeps a backlog that arrives over a link from overflowing subscribers' queues (decision 56).
//!
//! The connection of a link or bridge is read in portions, which `linking` grants. Before it grants
//! one, it may ask every worker whether a subscriber is behind on that *source*: the name of the
//! link, or the client ID of the bridge.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::Message;
use tokio::sync::oneshot;

use super::WorkerCell;
use super::mail::SlotKey;
use super::slot::Slot;
use crate::ports::BoxFuture;

/// A link waits only for a subscriber that reads this many messages a second. It is below the
/// documented 100, to allow for uneven reading.
const READS_PER_S_MIN: f64 = 75.0;
/// The period over which a subscriber's reading rate is measured.
const READING_PERIOD: Duration = Duration::from_secs(2);
/// A source's messages are tracked for this long after the last question about it.
const WATCH_PERIOD: Duration = Duration::from_secs(15);

/// The subscribers of one worker that are behind on messages from paced sources.
#[derive(Default)]
pub(super) struct Lagging {
    /// The sources that `linking` has asked about, each with the time of the last question.
    watched: HashMap<Arc<str>, Instant>,
    /// A session stays here until its queue is empty, so that its rate can be measured.
    sessions: HashMap<SlotKey, Lag>,
}

impl Lagging {
    pub(super) fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }
}

struct Lag {
    sources: HashSet<Arc<str>>,
    /// The start of the current measurement, and the messages sent to the client until then.
    measured: (Instant, u64),
    is_reading: bool,
}

impl Lag {
    fn measure(&mut self, now: Instant, sent: u64) {
        let lasted = now.saturating_duration_since(self.measured.0);
        if lasted >= READING_PERIOD {
            let read = sent.saturating_sub(self.measured.1);
            self.is_reading = read as f64 >= READS_PER_S_MIN * lasted.as_secs_f64();
            self.measured = (now, sent);
        }
    }
}

impl Lagging {
    /// Records the source of a message that was offered to a session, if the session is behind.
    #[inline(never)]
    pub(super) fn note(&mut self, now: Instant, (key, slot): (SlotKey, &Slot), message: &Message) {
        let Some(conn) = slot.conn.as_ref().filter(|_| slot.session.is_quarter_full()) else {
            return;
        };
        let source = message.origin.link().unwrap_or(&message.from);
        if self.watched.contains_key(source) {
            let measured = (now, conn.activity.messages_sent);
            let new = || Lag { sources: HashSet::new(), measured, is_reading: true };
            self.sessions.entry(key).or_insert_with(new).sources.insert(source.clone());
        }
    }

    /// Whether `source` should wait for a connected subscriber whose queue is a quarter full. It
    /// should not for one that reads too slowly or already drops messages.
    pub(super) fn is_behind<'a>(
        &mut self,
        now: Instant,
        slots: impl Fn(SlotKey) -> Option<&'a Slot>,
        source: &Arc<str>,
    ) -> bool {
        self.watched.insert(source.clone(), now);
        self.measure(now, &slots);
        self.sessions.iter().any(|(key, lag)| {
            let is_behind = || slots(*key).is_some_and(|it| it.session.is_quarter_full());
            lag.is_reading && lag.sources.contains(source) && is_behind()
        })
    }

    /// Forgets the sources and sessions that no longer need tracking.
    pub(super) fn sweep<'a>(&mut self, now: Instant, slots: impl Fn(SlotKey) -> Option<&'a Slot>) {
        self.watched.retain(|_, at| now.saturating_duration_since(*at) < WATCH_PERIOD);
        self.measure(now, &slots);
    }

    fn measure<'a>(&mut self, now: Instant, slots: impl Fn(SlotKey) -> Option<&'a Slot>) {
        self.sessions.retain(|key, lag| {
            let Some(slot) = slots(*key) else { return false };
            let Some(conn) = &slot.conn else { return false };
            lag.measure(now, conn.activity.messages_sent);
            let queued = slot.session.inbox_messages() + slot.session.spilled_messages();
            slot.full.is_none() && queued > 0
        });
    }
}

/// Waits for a connection's next portion. Returns `None` if the worker has closed the connection.
pub(super) async fn wait(
    cell: &WorkerCell,
    key: SlotKey,
    number: u64,
    mut granted: BoxFuture<usize>,
) -> Option<()> {
    let mut portion = None;
    loop {
        let (resume, resumed) = oneshot::channel::<()>();
        {
            let mut worker = cell.borrow_mut();
            let conn = worker.homes.conn(key, number)?;
            conn.resume = None;
            let Some(pacing) = conn.pacing.as_mut() else { return Some(()) };
            if let Some(portion) = portion {
                pacing.portion = portion;
                return Some(());
            }
            conn.resume = Some(resume);
        }
        // `resumed` completes when the connection ends or is replaced, but also whenever one of its
        // Raft commands finishes.
        tokio::select! {
            size = &mut granted => portion = Some(size),
            _ = resumed => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscriber_counts_as_reading_from_100_messages_a_second() {
        let start = Instant::now();
        let mut lag = Lag { sources: HashSet::new(), measured: (start, 7), is_reading: true };
        let mut is_reading = |second, sent| {
            lag.measure(start + Duration::from_secs(second), sent);
            lag.is_reading
        };
        assert!(is_reading(1, 7), "a short pause is tolerated");
        assert!(is_reading(2, 207));
        assert!(!is_reading(4, 307));
        assert!(is_reading(6, 507));
    }
}
