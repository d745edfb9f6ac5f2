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

use super::link_control::PREFIX;
use super::mail::SlotKey;
use super::{Worker, WorkerCell};
use crate::codec::{Frame, kind};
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

impl Worker {
    /// Whether the packet at the start of `input` has to wait for the connection's next portion.
    pub(super) fn is_paced(&mut self, key: SlotKey, frame: Frame, input: &[u8]) -> bool {
        let Some(slot) = self.homes.slot_mut(key) else { return false };
        let pacing = slot.conn.as_mut().and_then(|conn| conn.pacing.as_mut());
        let Some(pacing) = pacing.filter(|_| frame.kind() == kind::PUBLISH) else { return false };
        if pacing.pacer.is_none() {
            let body = input.get(frame.header..frame.total).unwrap_or_default();
            let source = source_of(body, &slot.client.client_id);
            pacing.pacer = source.and_then(|source| self.shared.ports.link_in.pacer(source));
        }
        pacing.is_waiting = pacing.pacer.is_some() && pacing.taken >= pacing.portion;
        pacing.is_waiting
    }

    /// Records the source of a message that was offered to a session, if the session is behind.
    #[inline(never)]
    pub(super) fn note_lag(&mut self, key: SlotKey, message: &Message) {
        let slot = self.homes.slot(key).filter(|slot| slot.session.is_quarter_full());
        let Some(conn) = slot.and_then(|slot| slot.conn.as_ref()) else { return };
        let source = message.origin.link().unwrap_or(&message.from);
        if self.lagging.watched.contains_key(source) {
            let measured = (self.now, conn.activity.messages_sent);
            let new = || Lag { sources: HashSet::new(), measured, is_reading: true };
            self.lagging.sessions.entry(key).or_insert_with(new).sources.insert(source.clone());
        }
    }

    /// Whether `source` should wait for a connected subscriber whose queue is a quarter full. It
    /// should not for one that reads too slowly or already drops messages.
    pub(crate) fn is_behind(&mut self, source: &Arc<str>) -> bool {
        self.lagging.watched.insert(source.clone(), self.now);
        self.measure_lags();
        self.lagging.sessions.iter().any(|(key, lag)| {
            let is_behind = || self.homes.slot(*key).is_some_and(|it| it.session.is_quarter_full());
            lag.is_reading && lag.sources.contains(source) && is_behind()
        })
    }

    /// Forgets the sources and sessions that no longer need tracking.
    pub(super) fn sweep_lags(&mut self) {
        let now = self.now;
        self.lagging.watched.retain(|_, at| now.saturating_duration_since(*at) < WATCH_PERIOD);
        self.measure_lags();
    }

    fn measure_lags(&mut self) {
        self.lagging.sessions.retain(|key, lag| {
            let Some(slot) = self.homes.slot(*key) else { return false };
            let Some(conn) = &slot.conn else { return false };
            lag.measure(self.now, conn.activity.messages_sent);
            let queued = slot.session.inbox_messages() + slot.session.spilled_messages();
            slot.full.is_none() && queued > 0
        });
    }
}

/// The source of a connection that sends a PUBLISH with this body. `None` for a control topic that
/// carries no messages.
fn source_of<'a>(body: &'a [u8], client_id: &'a str) -> Option<&'a str> {
    let (length, rest) = body.split_first_chunk::<2>()?;
    let topic = str::from_utf8(rest.get(..usize::from(u16::from_be_bytes(*length)))?).ok()?;
    topic.strip_prefix(PREFIX).map_or(Some(client_id), |control| control.strip_prefix("msg/"))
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
            let conn = worker.conn(key, number)?;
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

    #[test]
    fn source_is_the_remote_of_a_cluster_link_or_else_the_client() {
        let body = |topic: &str| [&[0, topic.len() as u8], topic.as_bytes(), b"rest"].concat();
        assert_eq!(source_of(&body("$LINK/cluster/msg/east"), "c"), Some("east"));
        assert_eq!(source_of(&body("$LINK/cluster/route/east"), "c"), None);
        assert_eq!(source_of(&body("data/1"), "c"), Some("c"));
        assert_eq!(source_of(&[0, 9, b'a'], "c"), None);
    }
}
