//! Decides when a thread writes a frame that it has queued. Time comes in as an argument.
//!
//! On a busy trunk, the thread first runs its other ready tasks, whose frames then share the write. On
//! a quiet one that would only cost time, so it writes at once.

use std::time::{Duration, Instant};

/// A frame that follows another within this time could have shared its write.
const CLOSE_WITHIN: Duration = Duration::from_micros(100);
/// A trunk counts as quiet after this many frames in a row that were not close to the one before.
const QUIET_AFTER: u8 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flush {
    Now,
    AfterReadyTasks,
    /// This thread has a flush coming already.
    Scheduled,
}

pub(super) struct Flushes<Thread> {
    last_frame_at: Option<Instant>,
    /// How many more lone frames make the trunk quiet.
    until_quiet: u8,
    /// The last thread that has scheduled a flush, until any flush begins. Other threads do not rely
    /// on it, because it may be held up.
    scheduled_by: Option<Thread>,
}

impl<Thread> Default for Flushes<Thread> {
    fn default() -> Self {
        Self { last_frame_at: None, until_quiet: 0, scheduled_by: None }
    }
}

impl<Thread: PartialEq + Copy> Flushes<Thread> {
    /// When `thread` must write the frame that it has just queued.
    pub(super) fn next(&mut self, now: Instant, thread: impl FnOnce() -> Thread) -> Flush {
        let is_close = self.last_frame_at.replace(now).is_some_and(|at| now < at + CLOSE_WITHIN);
        self.until_quiet = if is_close { QUIET_AFTER } else { self.until_quiet.saturating_sub(1) };
        if self.until_quiet == 0 {
            return Flush::Now;
        }
        let thread = thread();
        match self.scheduled_by.replace(thread) == Some(thread) {
            true => Flush::Scheduled,
            false => Flush::AfterReadyTasks,
        }
    }

    /// Notes that a flush takes the queued frames.
    pub(super) fn begin(&mut self) {
        self.scheduled_by = None;
    }
}

#[cfg(test)]
mod tests {
    use super::Flush::{AfterReadyTasks, Now, Scheduled};
    use super::*;

    #[test]
    fn close_frames_share_a_flush_of_their_thread_until_the_trunk_is_quiet_again() {
        let (mut flushes, start) = (Flushes::default(), Instant::now());
        let burst = ["a", "a", "a", "b"].map(|thread| flushes.next(start, || thread));
        assert_eq!(burst, [Now, AfterReadyTasks, Scheduled, AfterReadyTasks]);
        let lone = [1, 2, 3, 4].map(|number| {
            flushes.begin();
            flushes.next(start + CLOSE_WITHIN * number, || "b")
        });
        assert_eq!(lone, [AfterReadyTasks, AfterReadyTasks, AfterReadyTasks, Now]);
    }
}
