//! Recognises the link's own messages when a remote accepts the bridge bit and sends them back anyway.
//!
//! MQTT 3.1.1 has no properties to mark a message with, so topic and payload are compared. Somebody at
//! the remote may publish the same by chance. So a match is dropped only unless the remote has shown, by
//! messages that did not come back, that it honours the bit.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

/// How long an echo may take from a remote that is not known to send any.
const ECHO_WITHIN: Duration = Duration::from_secs(5);
/// From one that is. It may wait behind a backlog, or in the session over a reconnect.
const KNOWN_ECHO_WITHIN: Duration = Duration::from_secs(600);
/// Messages that are remembered; the oldest is forgotten first.
const SENT_MAX: usize = 65_536;
/// So many observations overturn a verdict.
const EVIDENCE_MAX: i8 = 8;

#[derive(Debug, Default)]
pub struct Echoes {
    /// Time and hash, oldest first.
    sent: VecDeque<(Instant, u64)>,
    /// By hash: the entries in `sent`, and how many of them have not come back.
    open: HashMap<u64, (u32, u32)>,
    /// Messages that came back, less those that did not.
    evidence: i8,
}

fn hash(topic: &str, payload: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((topic, payload))
}

impl Echoes {
    /// Whether the remote is known to echo.
    pub fn are_seen(&self) -> bool {
        self.evidence > 0
    }

    /// A message that matches a subscription of the link has left.
    pub fn sent(&mut self, now: Instant, topic: &str, payload: &[u8]) {
        self.expire(now);
        let hash = hash(topic, payload);
        self.sent.push_back((now, hash));
        let (entries, open) = self.open.entry(hash).or_default();
        (*entries, *open) = (*entries + 1, *open + 1);
    }

    /// Whether a message that has arrived is to be dropped.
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
            // Echoes come in order, so the oldest entry is open only if all are.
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
    fn each_sent_message_is_dropped_once_when_it_comes_back() {
        let (now, mut echoes) = (Instant::now(), Echoes::default());
        (0..2).for_each(|_| echoes.sent(now, "t", b"on"));
        assert!(!echoes.is_echo(now, "t", b"off"));
        let dropped = [0, 60, 61].map(|s| echoes.is_echo(now + Duration::from_secs(s), "t", b"on"));
        assert_eq!(dropped, [true, true, false]);
    }

    #[test]
    fn a_remote_that_does_not_echo_may_send_an_equal_message() {
        let (start, mut echoes) = (Instant::now(), Echoes::default());
        echoes.sent(start, "t", b"1");
        let later = start + ECHO_WITHIN;
        echoes.sent(later, "t", b"on");
        assert!(!echoes.is_echo(later, "t", b"on"));
        assert!(!echoes.are_seen());
    }

    #[test]
    fn memory_is_bounded_when_nothing_comes_back() {
        let (now, mut echoes) = (Instant::now(), Echoes::default());
        (0..2 * SENT_MAX).for_each(|number| echoes.sent(now, "t", &number.to_be_bytes()));
        assert_eq!((echoes.sent.len(), echoes.open.len()), (SENT_MAX, SENT_MAX));
    }
}
