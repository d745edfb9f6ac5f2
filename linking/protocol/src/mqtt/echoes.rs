//! Recognises the link's own messages when a remote accepts the bridge bit and sends them back anyway.
//!
//! MQTT 3.1.1 has no properties to mark a message with, so topic and payload are compared. A client
//! of the remote may publish an identical message by chance. So matches are not dropped once the
//! remote has shown that it honours the bit, that is, sent messages did not come back.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

/// How long to wait for an echo from a remote that is not known to echo messages.
const ECHO_WITHIN: Duration = Duration::from_secs(5);
/// How long to wait for an echo from a remote that is known to echo messages. The echo may be
/// queued behind a backlog, or in the session during a reconnect.
const KNOWN_ECHO_WITHIN: Duration = Duration::from_secs(600);
/// Maximum number of sent messages to remember; the oldest is evicted first.
const SENT_MAX: usize = 65_536;
/// Bounds the running score (messages that the remote sent back, minus those it did not) in both
/// directions, so that a change in the remote's behaviour is noticed within about this many
/// messages.
const EVIDENCE_MAX: i8 = 8;

#[derive(Debug, Default)]
pub struct Echoes {
    /// Send time and hash of each remembered message, oldest first.
    sent: VecDeque<(Instant, u64)>,
    /// For each hash: its number of entries in `sent`, and how many of those have not been echoed
    /// yet.
    open: HashMap<u64, (u32, u32)>,
    /// Number of sent messages that the remote sent back, minus the number that it did not. While
    /// this is positive, the remote is assumed to echo.
    evidence: i8,
}

fn hash(topic: &str, payload: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((topic, payload))
}

impl Echoes {
    /// Whether the remote is known to send the link's own messages back.
    pub fn are_seen(&self) -> bool {
        self.evidence > 0
    }

    /// Records a sent message that matches one of the link's subscriptions and so could be echoed.
    pub fn sent(&mut self, now: Instant, topic: &str, payload: &[u8]) {
        self.expire(now);
        let hash = hash(topic, payload);
        self.sent.push_back((now, hash));
        let (entries, open) = self.open.entry(hash).or_default();
        (*entries, *open) = (*entries + 1, *open + 1);
    }

    /// Whether an incoming message is an echo of a sent one, and must be dropped.
    pub fn is_echo(&mut self, now: Instant, topic: &str, payload: &[u8]) -> bool {
        self.expire(now);
        if self.open.is_empty() {
            return false;
        }
        let Some((_, open @ 1..)) = self.open.get_mut(&hash(topic, payload)) else { return false };
        *open -= 1;
        self.evidence = (self.evidence + 1).min(EVIDENCE_MAX);
        self.are_seen()
    }

    fn expire(&mut self, now: Instant) {
        let within = if self.are_seen() { KNOWN_ECHO_WITHIN } else { ECHO_WITHIN };
        while let Some(&(at, hash)) = self.sent.front()
            && (now >= at + within || self.sent.len() >= SENT_MAX)
        {
            self.sent.pop_front();
            let Some((entries, open)) = self.open.get_mut(&hash) else { continue };
            *entries -= 1;
            // Count the expired message as not echoed only if no remembered message with the same
            // hash was echoed. Echoes arrive in order, so the first echo belongs to the oldest.
            if *open > *entries {
                *open -= 1;
                self.evidence = (self.evidence - 1).max(-EVIDENCE_MAX);
            }
            if *entries == 0 {
                self.open.remove(&hash);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_echo_is_dropped_per_sent_message() {
        let (now, mut echoes) = (Instant::now(), Echoes::default());
        (0..2).for_each(|_| echoes.sent(now, "t", b"on"));
        assert!(!echoes.is_echo(now, "t", b"off"));
        let dropped = [0, 60, 61].map(|s| echoes.is_echo(now + Duration::from_secs(s), "t", b"on"));
        assert_eq!(dropped, [true, true, false]);
    }

    #[test]
    fn message_equal_to_a_sent_one_is_kept_if_the_remote_does_not_echo() {
        let (start, mut echoes) = (Instant::now(), Echoes::default());
        echoes.sent(start, "t", b"1");
        let later = start + ECHO_WITHIN;
        echoes.sent(later, "t", b"on");
        assert!(!echoes.is_echo(later, "t", b"on"));
        assert!(!echoes.are_seen());
    }

    #[test]
    fn list_of_sent_messages_stays_bounded_when_the_remote_never_echoes() {
        let (now, mut echoes) = (Instant::now(), Echoes::default());
        (0..2 * SENT_MAX).for_each(|number| echoes.sent(now, "t", &number.to_be_bytes()));
        assert_eq!((echoes.sent.len(), echoes.open.len()), (SENT_MAX, SENT_MAX));
    }
}
