//! Bounds the CONNECTs that wait for the session directory, so that overload slows admission and does
//! not stop it (decision 72).
//!
//! A place covers only the claim. A client that waits for its handshake, its login, its home or an
//! earlier will holds none, and so delays no other.

mod home_waits;
mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;

pub(crate) use self::home_waits::{HomeWaits, Poller};
use self::window::Window;
use crate::metrics::{Gauge, Metrics};

/// Once the oldest client has waited this long, it may give up before its CONNACK, so the newest goes
/// first.
const NEWEST_FIRST_AFTER: Duration = Duration::from_secs(2);

/// The places for claims on one node. Its queue is bounded by the limit of pending connections.
pub(crate) struct Admission {
    places: Mutex<Places>,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct Places {
    window: Window,
    waiting: BTreeMap<Ticket, (Instant, oneshot::Sender<()>)>,
    issued: u64,
}

/// Whether a waiting client can give up, and its number in the order of arrival.
type Ticket = (bool, u64);

/// Permission for one claim, until it is dropped.
pub(crate) struct Place {
    admission: Arc<Admission>,
    /// Present while the client waits.
    ticket: Option<Ticket>,
    began: Instant,
    has_succeeded: bool,
}

impl Admission {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Self {
        Self { places: Mutex::default(), metrics }
    }

    fn update<T>(&self, change: impl FnOnce(&mut Places) -> T) -> T {
        let mut places = self.places.lock();
        let result = change(&mut places);
        let set = |gauge: &Gauge, count: usize| gauge.add(count as i64 - gauge.get());
        set(&self.metrics.claims_running, places.window.running());
        set(&self.metrics.claims_waiting, places.waiting.len());
        result
    }

    /// Waits for a place. A client that has sent all and left cannot give up, and goes first.
    pub(crate) async fn enter(self: &Arc<Self>, can_give_up: bool) -> Place {
        let (began, admission) = (Instant::now(), self.clone());
        let (ticket, granted) = self.update(|it| it.queue(began, can_give_up)).unzip();
        let mut place = Place { admission, ticket, began, has_succeeded: false };
        if let Some(granted) = granted {
            // The sender stays in the queue until it grants the place.
            let _ = granted.await;
            (place.ticket, place.began) = (None, Instant::now());
        }
        place
    }

    /// How long the listeners should wait before they accept another connection.
    pub(crate) fn accept_pause(&self) -> Option<Duration> {
        let places = self.places.lock();
        places.window.accept_pause(Instant::now(), places.waiting.len())
    }

    pub(crate) fn note_sync_time(&self, time: Duration) {
        self.places.lock().window.note_sync_time(time);
    }

    pub(crate) fn count_accepted(&self) {
        self.places.lock().window.count_accepted(Instant::now());
    }
}

impl Places {
    /// Returns `None` if the client has a place at once.
    fn queue(
        &mut self,
        now: Instant,
        can_give_up: bool,
    ) -> Option<(Ticket, oneshot::Receiver<()>)> {
        if self.waiting.is_empty() && self.window.try_begin(now) {
            return None;
        }
        self.issued += 1;
        let (ticket, (grant, granted)) = ((can_give_up, self.issued), oneshot::channel());
        self.waiting.insert(ticket, (now, grant));
        Some((ticket, granted))
    }

    fn grant(&mut self, now: Instant) {
        while let Some((&(can_give_up, _), (since, _))) = self.waiting.first_key_value()
            && self.window.try_begin(now)
        {
            let is_late = can_give_up && now - *since >= NEWEST_FIRST_AFTER;
            let next = if is_late { self.waiting.pop_last() } else { self.waiting.pop_first() };
            // A client that has just left frees its place when that is dropped.
            let _ = next.map(|(_, (_, grant))| grant.send(()));
        }
    }
}

impl Place {
    pub(crate) fn end(mut self, has_succeeded: bool) {
        self.has_succeeded = has_succeeded;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.admission.update(|places| {
            if self.ticket.is_none_or(|it| places.waiting.remove(&it).is_none()) {
                let now = Instant::now();
                let took = if self.ticket.is_some() { Duration::ZERO } else { now - self.began };
                places.window.end(now, took, self.has_succeeded);
                places.grant(now);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_have_left_go_first_and_the_newest_once_the_oldest_is_late() {
        let (mut places, start) = (Places::default(), Instant::now());
        while places.window.try_begin(start) {}
        let mut queued = [true, true, true, false].map(|it| places.queue(start, it).unwrap().1);
        let mut next_after = |waited| {
            places.window.end(start + waited, Duration::ZERO, false);
            places.grant(start + waited);
            queued.iter_mut().position(|it| it.try_recv().is_ok())
        };
        let order = [Duration::ZERO, Duration::ZERO, NEWEST_FIRST_AFTER].map(&mut next_after);
        assert_eq!(order, [Some(3), Some(0), Some(2)]);
    }
}
