//! How many messages one connection may have under way: as many as its path holds.
//!
//! An ocean holds thousands, a local network a few. The answers tell: when they come much later than the
//! quickest did, messages only wait for the remote. Until then more of them may leave.

use std::time::Duration;

/// Before anything is known of the path; more than this is what it has to earn.
const FIRST: usize = 32;
/// Eight connections together stay below the ids that a receiver of ours remembers
/// ([`crate::dedup::WINDOW_IDS`]), so that what is sent again after a cut is delivered once.
pub(super) const MOST: usize = 4_096;
/// With as much on top of four times the quickest, the remote is behind. A lost packet costs twice the
/// quickest, a disk or a busy core some milliseconds.
const BEHIND: Duration = Duration::from_millis(100);
/// Messages a second that a link carries at least, though its remote is far away and takes few at once.
const LEAST_RATE: f64 = 5_000.0;
/// An answer that takes as long comes from far away.
const FAR: Duration = Duration::from_millis(20);
/// Fetched at once, also while the window is smaller: they may travel together.
const AHEAD: usize = 256;

/// The window of one connection, from its CONNACK to its end.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    size: usize,
    /// By the remote, and by us.
    max: usize,
    /// The link says how many.
    is_set: bool,
    quickest: Option<Duration>,
    /// It could be larger if the remote allowed that.
    is_short: bool,
}

impl Window {
    /// `set`: by the link's configuration. `theirs`: the remote's Receive Maximum.
    pub(crate) fn new(set: Option<u16>, theirs: Option<u16>) -> Window {
        let theirs = usize::from(theirs.unwrap_or(u16::MAX).max(1));
        let max = theirs.min(set.map_or(MOST, |set| usize::from(set.max(1))));
        let size = if set.is_some() { max } else { max.min(FIRST) };
        Window { size, max, is_set: set.is_some(), quickest: None, is_short: false }
    }

    /// Messages that may be unacknowledged.
    pub(crate) fn size(self) -> usize {
        self.size
    }

    /// Messages that the connection may hold, sent or not.
    pub(super) fn held(self) -> usize {
        if self.is_set { self.size } else { self.size.max(AHEAD) }
    }

    /// How many connections with such a window the path needs, when one cannot hold enough.
    pub(super) fn connections(self) -> u32 {
        match self.quickest {
            Some(quickest) if self.is_short && !self.is_set && quickest >= FAR => {
                #[allow(clippy::cast_precision_loss)]
                let each = self.max as f64;
                #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
                let count = (LEAST_RATE * quickest.as_secs_f64() / each).ceil() as u32;
                count
            }
            _ => 1,
        }
    }

    /// `count` answers came together, the last one `took` so long; `was_full`: no more could leave.
    pub(crate) fn answered(&mut self, count: usize, took: Duration, was_full: bool) {
        let quickest = self.quickest.map_or(took, |quickest| quickest.min(took));
        self.quickest = Some(quickest);
        self.is_short = was_full && self.size == self.max && self.max < MOST;
        if self.is_set {
            return;
        }
        if took > quickest.saturating_mul(4).saturating_add(BEHIND) {
            // A quarter less for each round trip.
            self.size = self.size.saturating_sub(count.div_ceil(4)).max(self.max.min(FIRST));
        } else if was_full {
            // Twice as many after each round trip.
            self.size = self.size.saturating_add(count).min(self.max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OCEAN: Duration = Duration::from_millis(150);

    #[test]
    fn over_an_ocean_it_grows_to_what_the_goal_needs_within_some_round_trips() {
        let mut window = Window::new(None, Some(u16::MAX));
        for _ in 0..5 {
            window.answered(window.size(), OCEAN, true);
        }
        // 20,000 messages a second over eight connections.
        assert!(window.size() >= 20_000 / 8 * 150 / 1_000, "{}", window.size());
        for _ in 0..5 {
            window.answered(window.size(), OCEAN, true);
        }
        assert_eq!(window.size(), MOST);
    }

    #[test]
    fn it_stays_while_it_has_room() {
        let mut window = Window::new(None, None);
        window.answered(32, OCEAN, false);
        assert_eq!(window.size(), FIRST);
    }

    #[test]
    fn a_remote_that_is_behind_gets_less_but_never_less_than_at_first() {
        let mut window = Window::new(None, None);
        for _ in 0..10 {
            window.answered(window.size(), OCEAN / 10, true);
        }
        let before = window.size();
        window.answered(before, 10 * OCEAN, true);
        assert_eq!(window.size(), before - before / 4);
        for _ in 0..100 {
            window.answered(window.size(), 10 * OCEAN, true);
        }
        assert_eq!(window.size(), FIRST);
    }

    #[test]
    fn a_remote_that_is_far_away_and_takes_few_at_once_needs_more_connections() {
        let connections = |set, theirs, took, was_full| {
            let mut window = Window::new(set, theirs);
            window.answered(32, took, was_full);
            window.connections()
        };
        assert_eq!(connections(None, Some(32), OCEAN, true), 24);
        for (set, theirs, took, was_full) in [
            (None, Some(32), OCEAN, false),
            (None, Some(32), Duration::from_millis(1), true),
            (None, None, OCEAN, true),
            (Some(10), Some(32), OCEAN, true),
        ] {
            assert_eq!(connections(set, theirs, took, was_full), 1, "{set:?} {theirs:?}");
        }
    }

    #[test]
    fn what_the_link_or_the_remote_says_holds() {
        let mut set = Window::new(Some(7), None);
        let mut small = Window::new(None, Some(20));
        for window in [&mut set, &mut small] {
            window.answered(20, OCEAN / 10, true);
            window.answered(20, 100 * OCEAN, true);
        }
        assert_eq!((set.size(), set.held()), (7, 7));
        assert_eq!((small.size(), small.held()), (20, AHEAD));
        assert_eq!(Window::new(Some(0), Some(0)).size(), 1);
    }
}
