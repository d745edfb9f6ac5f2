//! The changes that the other region has not confirmed yet.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::note::NOTE_BYTES;

/// Maximum number of new changes that wait. Further ones are left to a scan of the replicated state.
pub(crate) const WAITING_MAX: usize = 100_000;
/// More changes than this take several round trips.
const LONG: usize = 1_000;
/// How long the lag of the last note is reported while nothing waits.
const LAG_SHOWN: Duration = Duration::from_secs(10);

/// A queue with one entry per name. New changes overtake what a scan has found, and urgent ones
/// overtake both.
#[derive(Debug)]
pub struct Unsent<T> {
    urgent: VecDeque<(T, Instant)>,
    order: VecDeque<(Arc<str>, Instant)>,
    values: HashMap<Arc<str>, T>,
    /// The rest of the last scan, which is sent from the end, and the time of that scan.
    scanned: (Vec<T>, Option<Instant>),
    /// The contents of the unanswered note, and since when the oldest of them has waited.
    in_flight: (Vec<T>, Option<Instant>),
    needs_scan: bool,
    /// How long the last note has taken, and when it was confirmed.
    last_lag: Option<(Duration, Instant)>,
    /// The number of changes that did not fit.
    pub overflows: u64,
}

impl<T> Default for Unsent<T> {
    fn default() -> Self {
        let (urgent, order, values, scanned, in_flight, last_lag) = Default::default();
        Self {
            urgent,
            order,
            values,
            scanned,
            in_flight,
            needs_scan: false,
            last_lag,
            overflows: 0,
        }
    }
}

impl<T: Clone> Unsent<T> {
    /// Adds a change. `merge` gets the one that waits under the same name, if any.
    pub fn push(&mut self, now: Instant, name: &Arc<str>, merge: impl FnOnce(Option<T>) -> T) {
        let former = self.values.remove(name);
        if former.is_none() {
            if self.order.len() >= WAITING_MAX {
                self.overflows += 1;
                return self.request_scan();
            }
            self.order.push_back((name.clone(), now));
        }
        self.values.insert(name.clone(), merge(former));
    }

    /// Adds a change ahead of the ordinary ones, unless it is part of a bulk itself. One that waits
    /// under the same name is sent too.
    pub fn push_urgent(&mut self, now: Instant, name: &Arc<str>, value: T) {
        match self.urgent.len() < LONG {
            true => self.urgent.push_back((value, now)),
            false => self.push(now, name, |_| value),
        }
    }

    /// Notes that changes may have been missed.
    pub fn request_scan(&mut self) {
        self.needs_scan = true;
    }

    /// Whether a scan must begin now. It waits until the rest of the last one is sent.
    pub fn take_scan(&mut self) -> bool {
        self.scanned.0.is_empty() && std::mem::take(&mut self.needs_scan)
    }

    /// Whether so many new changes wait that they should be left to a scan, which later ones overtake.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.order.len() > LONG
    }

    /// Forgets the new changes, because a scan that begins now finds them.
    pub fn leave_to_scan(&mut self) {
        (self.order, self.values) = Default::default();
    }

    /// Forgets all that waits, because the other region does not take it.
    pub fn clear(&mut self) {
        *self = Self { overflows: self.overflows, ..Self::default() };
    }

    /// Queues what a scan has found, the most urgent last.
    pub fn set_scanned(&mut self, now: Instant, found: Vec<T>) {
        self.scanned = (found, Some(now));
    }

    /// The contents of the next note. They stay the same until [`Self::confirm`].
    pub fn next_note(&mut self, mut bytes_of: impl FnMut(&T) -> usize) -> Vec<T> {
        if self.in_flight.0.is_empty() {
            self.in_flight.1 = self.oldest();
            let new = std::iter::from_fn(|| self.values.remove(&self.order.pop_front()?.0));
            let urgent = std::iter::from_fn(|| Some(self.urgent.pop_front()?.0));
            let scanned = std::iter::from_fn(|| self.scanned.0.pop());
            let (mut all, mut bytes) = (urgent.chain(new).chain(scanned), 0);
            while bytes < NOTE_BYTES
                && let Some(value) = all.next()
            {
                bytes += bytes_of(&value);
                self.in_flight.0.push(value);
            }
        }
        self.in_flight.0.clone()
    }

    /// Notes that the other region has stored the last note.
    pub fn confirm(&mut self, now: Instant) {
        if let (_, Some(since)) = std::mem::take(&mut self.in_flight) {
            self.last_lag = Some((now.saturating_duration_since(since), now));
        }
        if self.scanned.0.is_empty() {
            self.scanned = Default::default();
        }
    }

    /// Whether anything that the last scan has found is still to be sent.
    #[must_use]
    pub fn has_scanned(&self) -> bool {
        !self.scanned.0.is_empty()
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.urgent.len() + self.order.len() + self.scanned.0.len() + self.in_flight.0.len()
    }

    /// Whether every change so far is confirmed.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.count() == 0 && !self.needs_scan
    }

    /// How long the oldest change has waited, or else how long the last one took if that is recent.
    #[must_use]
    pub fn lag(&self, now: Instant) -> Duration {
        let since = self.oldest().into_iter().chain(self.in_flight.1).min();
        let last = self.last_lag.filter(|(_, at)| now < *at + LAG_SHOWN).map(|(lag, _)| lag);
        since.map(|since| now.saturating_duration_since(since)).or(last).unwrap_or_default()
    }

    fn oldest(&self) -> Option<Instant> {
        let scanned_at = self.scanned.1.filter(|_| self.has_scanned());
        let fronts = [self.urgent.front().map(|it| it.1), self.order.front().map(|it| it.1)];
        fronts.into_iter().flatten().chain(scanned_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn two_per_note(_: &usize) -> usize {
        NOTE_BYTES / 2
    }

    #[test]
    fn new_changes_overtake_a_scan_and_an_unanswered_note_is_repeated() {
        let (start, mut unsent) = (Instant::now(), Unsent::default());
        unsent.set_scanned(start, vec![30, 20, 10]);
        for value in [1, 2] {
            unsent.push(start + SECOND, &"a".into(), |former| former.unwrap_or(0) + value);
        }
        assert_eq!(unsent.next_note(two_per_note), [3, 10]);
        unsent.push(start + SECOND, &"a".into(), |former| former.unwrap_or(4));
        assert_eq!(unsent.next_note(two_per_note), [3, 10]);
        assert_eq!((unsent.count(), unsent.lag(start + 5 * SECOND)), (5, 5 * SECOND));
        for expected in [&[4, 20][..], &[30], &[]] {
            unsent.confirm(start + 6 * SECOND);
            assert_eq!(unsent.next_note(two_per_note), expected);
        }
        assert_eq!((unsent.count(), unsent.lag(start + 9 * SECOND)), (0, 6 * SECOND));
        assert_eq!(unsent.lag(start + 99 * SECOND), Duration::ZERO);
    }

    #[test]
    fn urgent_change_overtakes_a_bulk_and_is_not_left_to_a_scan() {
        let (now, mut unsent) = (Instant::now(), Unsent::default());
        (1..=2 * LONG).for_each(|it| unsent.push(now, &it.to_string().into(), |_| it));
        unsent.push_urgent(now, &"ban".into(), 0);
        assert_eq!(unsent.next_note(two_per_note), [0, 1]);
        unsent.confirm(now);
        unsent.push_urgent(now, &"deleted".into(), 7);
        unsent.leave_to_scan();
        assert!(!unsent.is_settled());
        assert_eq!(unsent.next_note(two_per_note), [7]);
    }

    #[test]
    fn full_queue_requests_a_scan_instead_of_growing() {
        let (now, mut unsent) = (Instant::now(), Unsent::default());
        (0..WAITING_MAX).for_each(|it| unsent.push(now, &it.to_string().into(), |_| it));
        unsent.push(now, &"0".into(), |_| 0);
        assert!(!unsent.take_scan());
        unsent.push(now, &"one more".into(), |_| 0);
        assert_eq!((unsent.count(), unsent.overflows), (WAITING_MAX, 1));
        assert_eq!([unsent.take_scan(), unsent.take_scan()], [true, false]);
        assert!(unsent.is_long());
        unsent.leave_to_scan();
        assert_eq!((unsent.count(), unsent.is_long()), (0, false));
    }
}
