//! Detects that the backlog in a link's buffer is stalled or not shrinking.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::LineReport;
use crate::reason::{Reason, ReasonWord};

/// The buffer has a backlog once its oldest message is this old.
const BACKLOG_AGE: Duration = Duration::from_secs(5);
/// A link with a backlog (old messages in its buffer) gets a warning unless that backlog is smaller
/// than it was this long ago.
const WINDOW: Duration = Duration::from_secs(30);
/// The warning about a link's buffer not shrinking stays until the buffer has shrunk for this long,
/// so that the warning does not flap.
const CLEARS_AFTER: Duration = Duration::from_secs(10);
/// A link counts as stalled after it has been connected for this long without getting any of its
/// buffered messages through.
const STALLED_AFTER: Duration = Duration::from_secs(15);

/// Whether the link may send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sending {
    Up,
    Down,
    Paused,
    /// The link has used up its data volume (`cap.volume`).
    OutOfVolume,
}

/// A sample of one link's buffer and connection state on one node.
#[derive(Debug, Clone, Copy)]
pub struct BacklogSample {
    pub sending: Sending,
    /// Whether all messages wait for the earlier ones of another node.
    pub is_held: bool,
    /// Whether reads of the buffer's files fail.
    pub is_unreadable: bool,
    pub messages: u64,
    pub bytes: u64,
    pub oldest_age: Duration,
    /// Running total of messages that were sent or refused.
    pub done: u64,
    /// Running total of messages that overflowed or expired; these shrink the backlog by loss.
    pub dropped: u64,
    pub line: LineReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BacklogFinding {
    /// Set if the link is connected but gets none of its buffered messages through.
    pub stalled: Option<Reason>,
    pub not_shrinking: Option<Reason>,
    /// Set by the caller if some messages wait for a retry.
    pub stuck: Option<Reason>,
}

/// Tracks the recent backlog samples of one link buffer.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The samples of the last [`WINDOW`]; empty if there is no backlog.
    samples: VecDeque<(Instant, BacklogSample)>,
    still_for: Duration,
    warns_until: Option<Instant>,
}

impl Backlog {
    /// Records a sample and evaluates the backlog. Call it once a second.
    pub fn look(&mut self, now: Instant, sample: BacklogSample) -> BacklogFinding {
        if sample.oldest_age < BACKLOG_AGE {
            *self = Self::default();
            return BacklogFinding::default();
        }
        if let Some((at, last)) = self.samples.back() {
            let was_held = matches!(last.sending, Sending::Paused | Sending::OutOfVolume);
            if sample.done != last.done || sample.line.is_moving || was_held {
                self.still_for = Duration::ZERO;
            } else if sample.sending == Sending::Up {
                self.still_for += now.saturating_duration_since(*at);
            }
        }
        self.samples.push_back((now, sample));
        while self.samples.get(1).is_some_and(|(at, _)| now >= *at + WINDOW) {
            self.samples.pop_front();
        }
        let then = self.samples.front().filter(|(at, _)| now >= *at + WINDOW);
        if then.is_some_and(|(_, then)| sample.bytes >= then.bytes || sample.dropped > then.dropped)
        {
            self.warns_until = Some(now + CLEARS_AFTER);
        }
        let is_stalled = sample.sending == Sending::Up && self.still_for >= STALLED_AFTER;
        let warns = self.warns_until.is_some_and(|until| now < until);
        BacklogFinding {
            stalled: is_stalled
                .then(|| Reason::of_this_node(ReasonWord::BacklogStalled, &waiting(&sample))),
            not_shrinking: warns.then(|| {
                Reason::of_this_node(ReasonWord::BacklogNotShrinking, &explain(&sample, is_stalled))
            }),
            stuck: None,
        }
    }
}

fn waiting(sample: &BacklogSample) -> String {
    let (count, bytes, age) = (sample.messages, size(sample.bytes), sample.oldest_age.as_secs());
    let noun = if count == 1 { "message" } else { "messages" };
    format!("{count} {noun}, {bytes}, the oldest for {}", time(age))
}

fn explain(sample: &BacklogSample, is_stalled: bool) -> String {
    let LineReport { bytes_per_s, is_saturated, is_capped, .. } = sample.line;
    let cause = match sample.sending {
        Sending::Down => "the link is down",
        Sending::Paused => "the link is paused",
        Sending::OutOfVolume => "the link has used up its data volume (cap.volume)",
        Sending::Up if sample.is_unreadable => "this node's disk fails reads of the link's buffer",
        Sending::Up if sample.is_held => "they wait for the earlier messages of another node",
        Sending::Up if is_stalled => "the remote accepts no messages",
        Sending::Up if is_capped => "the link is sending at its rate limit (cap.rate)",
        Sending::Up if is_saturated => "the line is saturated",
        Sending::Up => "the line or the remote is at its limit",
    };
    let mut text = format!("{}; {cause}", waiting(sample));
    // HTTP and Kafka links do not measure their line.
    if sample.sending == Sending::Up && bytes_per_s > 0 {
        text += &format!("; the line carries {}/s", size(bytes_per_s));
        if let Some(seconds) = sample.bytes.checked_div(bytes_per_s).filter(|_| !is_stalled) {
            text += &format!("; without new messages it drains in about {}", time(seconds));
        }
    }
    text
}

/// Formats a byte count for display, such as `2.5 kB`.
pub fn size(bytes: u64) -> String {
    match bytes {
        0..1_000 => format!("{bytes} B"),
        1_000..1_000_000 => format!("{:.1} kB", bytes as f64 / 1e3),
        _ => format!("{:.1} MB", bytes as f64 / 1e6),
    }
}

/// Formats a number of seconds for display, such as `6 min`.
pub fn time(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one sample per second for a minute, each modified by `change`. Returns the last
    /// result.
    fn after_a_minute(change: impl Fn(u64, &mut BacklogSample)) -> BacklogFinding {
        let (start, mut backlog) = (Instant::now(), Backlog::default());
        let look = |second| {
            let mut sample = BacklogSample {
                is_held: false,
                is_unreadable: false,
                sending: Sending::Up,
                messages: 900,
                bytes: 900_000,
                oldest_age: Duration::from_secs(second),
                done: second,
                dropped: 0,
                line: LineReport { bytes_per_s: 2_500, is_saturated: true, ..Default::default() },
            };
            change(second, &mut sample);
            backlog.look(start + Duration::from_secs(second), sample)
        };
        (0..=60).map(look).fold(BacklogFinding::default(), |_, last| last)
    }

    #[test]
    fn shrinking_link_buffer_raises_no_warning() {
        let finding = after_a_minute(|second, sample| sample.bytes -= second);
        assert_eq!(finding, BacklogFinding::default());
    }

    #[test]
    fn growing_backlog_warning_gives_cause_rate_and_drain_time() {
        let finding = after_a_minute(|second, sample| sample.bytes += second);
        assert_eq!(finding.stalled, None);
        assert_eq!(
            finding.not_shrinking.unwrap().detail.unwrap(),
            "900 messages, 900.1 kB, the oldest for 60 s; the line is saturated; the line carries \
             2.5 kB/s; without new messages it drains in about 6 min"
        );
    }

    #[test]
    fn link_buffer_that_shrinks_only_by_dropping_messages_raises_a_warning() {
        let drops = |second, sample: &mut BacklogSample| {
            (sample.bytes, sample.dropped) = (sample.bytes - second, second);
        };
        assert!(after_a_minute(drops).not_shrinking.is_some());
    }

    #[test]
    fn link_counts_as_stalled_only_if_it_is_connected_but_sends_nothing() {
        let stalled = |sending, is_moving| {
            let still = |_, sample: &mut BacklogSample| {
                (sample.done, sample.sending, sample.line.is_moving) = (0, sending, is_moving);
            };
            after_a_minute(still).stalled.is_some()
        };
        assert!(stalled(Sending::Up, false));
        assert!(!stalled(Sending::Up, true));
        assert!(!stalled(Sending::Down, false) && !stalled(Sending::Paused, false));
    }
}
