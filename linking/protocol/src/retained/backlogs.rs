//! Postpones a comparison while another node has a backlog. The remote lacks the values that wait
//! there, and a repair would send them ahead of their publishers' earlier messages. It also waits
//! for the repeats that follow a backlog, because a value that it copies from the remote is never repeated.

use std::time::{Duration, Instant};

/// How long a node that does not answer is assumed to have a backlog.
const SILENT_MAX: Duration = Duration::from_secs(10);
/// How often in a row a comparison is postponed for repeats. Busy topics may always have some.
const REPEAT_WAITS_MAX: u32 = 20;

#[derive(Debug, Default)]
pub struct OtherBacklogs {
    /// Since when some node has not answered.
    silent_since: Option<Instant>,
    repeat_waits: u32,
}

impl OtherBacklogs {
    /// Whether a comparison must wait. Each answer says whether one node has a backlog, and is `None`
    /// if that node is silent.
    pub fn postpone(&mut self, now: Instant, answers: &[Option<bool>]) -> bool {
        self.silent_since = answers.contains(&None).then(|| self.silent_since.unwrap_or(now));
        answers.contains(&Some(true)) || self.silent_since.is_some_and(|at| now - at < SILENT_MAX)
    }

    /// Whether a comparison that no backlog postpones must wait, given whether any node owes a repeat.
    pub fn postpone_for_repeats(&mut self, is_owed: bool) -> bool {
        let waits = is_owed && self.repeat_waits < REPEAT_WAITS_MAX;
        self.repeat_waits = if waits { self.repeat_waits + 1 } else { 0 };
        waits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_comparison_waits_for_repeats_but_not_for_ever() {
        let mut backlogs = OtherBacklogs::default();
        assert_eq!([true, false].map(|it| backlogs.postpone_for_repeats(it)), [true, false]);
        for _ in 0..2 {
            let waits = (0..100).take_while(|_| backlogs.postpone_for_repeats(true)).count();
            assert_eq!(waits, REPEAT_WAITS_MAX as usize);
        }
    }

    #[test]
    fn comparison_waits_for_a_backlog_and_briefly_for_a_silent_node() {
        let (mut backlogs, start) = (OtherBacklogs::default(), Instant::now());
        let mut at = |seconds, other| {
            backlogs.postpone(start + Duration::from_secs(seconds), &[Some(false), other])
        };
        assert_eq!(
            [at(0, Some(true)), at(100, Some(true)), at(101, Some(false))],
            [true, true, false]
        );
        assert_eq!([at(200, None), at(209, None), at(210, None)], [true, true, false]);
        assert_eq!([at(300, Some(false)), at(301, None)], [false, true]);
    }
}
