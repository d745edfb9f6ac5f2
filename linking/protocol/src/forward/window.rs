//! The adaptive in-flight window of one connection, sized to fill its network path.
//!
//! An intercontinental path holds thousands of messages, a local network only a few. The window
//! grows until acknowledgements take much longer than the shortest round trip, which shows that
//! messages are only queueing at the remote.

use std::time::Duration;

/// Initial window size, used until round trips have been measured.
const INITIAL_SIZE: usize = 32;
/// Maximum window size. Eight connections together stay within a SpanMQ receiver's duplicate window
/// ([`crate::dedup::WINDOW_IDS`]), so messages resent after a disconnect are delivered once.
pub(super) const MOST: usize = 4_096;
/// The remote counts as overloaded if an acknowledgement takes longer than four times the shortest
/// round trip plus this margin. The factor allows for a lost packet, which costs two round trips;
/// the margin allows for a slow disk or a busy core.
const OVERLOAD_MARGIN: Duration = Duration::from_millis(100);
/// Messages per second that a link should reach even to a distant remote with a small Receive
/// Maximum, by opening more connections.
const LEAST_RATE: f64 = 5_000.0;
/// From this round-trip time on, a remote counts as distant and may need more connections.
const FAR: Duration = Duration::from_millis(20);
/// The most room that the window gains for each priority that a message outranks.
const RESERVE_MAX: usize = 64;

/// The in-flight window of one connection, from its CONNACK until it closes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    size: usize,
    /// Upper bound for `size`: the lower of the remote's Receive Maximum and our own limit.
    max: usize,
    /// The size is fixed by the link's `max_inflight` and does not adapt.
    is_set: bool,
    min_rtt: Option<Duration>,
    /// Whether the window was full at the last acknowledgement, and a limit below `MOST`, such as
    /// the remote's Receive Maximum, keeps it from growing.
    is_short: bool,
}

impl Window {
    /// Creates a window from `set`, the link's `max_inflight`, and `theirs`, the remote's Receive
    /// Maximum.
    pub(crate) fn new(set: Option<u16>, theirs: Option<u16>) -> Window {
        let theirs = usize::from(theirs.unwrap_or(u16::MAX).max(1));
        let max = theirs.min(set.map_or(MOST, |set| usize::from(set.max(1))));
        let size = if set.is_some() { max } else { max.min(INITIAL_SIZE) };
        Window { size, max, is_set: set.is_some(), min_rtt: None, is_short: false }
    }

    /// The maximum number of unacknowledged messages.
    pub(crate) fn size(self) -> usize {
        self.size
    }

    /// Like [`Self::size`], for a message that outranks `outranked` of the priorities in flight on a
    /// link with classes. Each of them adds room, which lower priorities leave free, so that an
    /// urgent message does not depend on their acknowledgements.
    pub(crate) fn size_above(self, outranked: usize) -> usize {
        let step = (self.max / 8).min(RESERVE_MAX);
        (self.size.min(self.max - 2 * step) + outranked * step).min(self.max)
    }

    /// How many parallel connections the link needs to reach `LEAST_RATE` if a distant remote's
    /// Receive Maximum keeps each window small; otherwise 1.
    pub(super) fn connections(self) -> u32 {
        match self.min_rtt {
            Some(min_rtt) if self.is_short && !self.is_set && min_rtt >= FAR => {
                #[allow(clippy::cast_precision_loss)]
                let each = self.max as f64;
                #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
                let count = (LEAST_RATE * min_rtt.as_secs_f64() / each).ceil() as u32;
                count
            }
            _ => 1,
        }
    }

    /// Adapts the size after `count` acknowledgements arrived together. `took` is the last one's
    /// round-trip time, and `was_full` says whether the window had been limiting the sender.
    pub(crate) fn answered(&mut self, count: usize, took: Duration, was_full: bool) {
        let min_rtt = self.min_rtt.map_or(took, |min_rtt| min_rtt.min(took));
        self.min_rtt = Some(min_rtt);
        self.is_short = was_full && self.size == self.max && self.max < MOST;
        if self.is_set {
            return;
        }
        if took > min_rtt.saturating_mul(4).saturating_add(OVERLOAD_MARGIN) {
            // The remote is overloaded: shrink the window by a quarter per round trip.
            self.size = self.size.saturating_sub(count.div_ceil(4)).max(self.max.min(INITIAL_SIZE));
        } else if was_full {
            // Grow the window by one per acknowledgement, which doubles it per round trip.
            self.size = self.size.saturating_add(count).min(self.max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG_RTT: Duration = Duration::from_millis(150);

    #[test]
    fn window_grows_within_a_few_round_trips_on_a_long_path() {
        let mut window = Window::new(None, Some(u16::MAX));
        for _ in 0..5 {
            window.answered(window.size(), LONG_RTT, true);
        }
        // The window must now allow 20,000 messages per second over eight connections, at a round
        // trip of 150 ms.
        assert!(window.size() >= 20_000 / 8 * 150 / 1_000, "{}", window.size());
        for _ in 0..5 {
            window.answered(window.size(), LONG_RTT, true);
        }
        assert_eq!(window.size(), MOST);
    }

    #[test]
    fn higher_priorities_have_room_in_a_full_window_within_the_receive_maximum() {
        let sizes = |theirs| [0, 1, 2, 9].map(|it| Window::new(None, Some(theirs)).size_above(it));
        assert_eq!(sizes(4_096), [32, 96, 160, 608]);
        assert_eq!(sizes(20), [16, 18, 20, 20]);
        assert_eq!(sizes(1), [1; 4]);
    }

    #[test]
    fn window_does_not_grow_unless_it_was_full() {
        let mut window = Window::new(None, None);
        window.answered(32, LONG_RTT, false);
        assert_eq!(window.size(), INITIAL_SIZE);
    }

    #[test]
    fn slow_acks_shrink_the_window_but_not_below_its_initial_size() {
        let mut window = Window::new(None, None);
        for _ in 0..10 {
            window.answered(window.size(), LONG_RTT / 10, true);
        }
        let before = window.size();
        window.answered(before, 10 * LONG_RTT, true);
        assert_eq!(window.size(), before - before / 4);
        for _ in 0..100 {
            window.answered(window.size(), 10 * LONG_RTT, true);
        }
        assert_eq!(window.size(), INITIAL_SIZE);
    }

    #[test]
    fn distant_remote_with_small_receive_maximum_needs_more_connections() {
        let connections = |set, theirs, took, was_full| {
            let mut window = Window::new(set, theirs);
            window.answered(32, took, was_full);
            window.connections()
        };
        assert_eq!(connections(None, Some(32), LONG_RTT, true), 24);
        for (set, theirs, took, was_full) in [
            (None, Some(32), LONG_RTT, false),
            (None, Some(32), Duration::from_millis(1), true),
            (None, None, LONG_RTT, true),
            (Some(10), Some(32), LONG_RTT, true),
        ] {
            assert_eq!(connections(set, theirs, took, was_full), 1, "{set:?} {theirs:?}");
        }
    }

    #[test]
    fn max_inflight_and_receive_maximum_bound_the_window() {
        let mut set = Window::new(Some(7), None);
        let mut small = Window::new(None, Some(20));
        for window in [&mut set, &mut small] {
            window.answered(20, LONG_RTT / 10, true);
            window.answered(20, 100 * LONG_RTT, true);
        }
        assert_eq!((set.size(), small.size()), (7, 20));
        assert_eq!(Window::new(Some(0), Some(0)).size(), 1);
    }
}
