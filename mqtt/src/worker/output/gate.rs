//! The packets for one client that wait for the journal, and those that may overtake them. Does no I/O.
//!
//! Normally every packet queues behind a held one, so a client gets all of them in order. Only when the
//! journal has stopped confirming does the worker open the gate for packets that do not depend on it.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use crate::codec::{self, Frame, Version, kind};

/// When this many bytes of output wait for the store, further messages stay in the session's queue.
const BYTES_MAX: usize = 256 << 10;
/// How long the journal of a node without a lease may confirm nothing before the gate opens.
const WAIT_WITHOUT_LEASE: Duration = Duration::from_secs(1);
/// The same with a lease. It is longer than the replacement of a failed mirror takes.
const WAIT_WITH_LEASE: Duration = Duration::from_secs(5);

/// What overtakes the held packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Passing {
    Nothing,
    /// PINGRESP and PUBACK.
    Responses,
    /// Those, and QoS 0 messages.
    Qos0,
}

impl Passing {
    /// What may pass once the journal has confirmed nothing for `waited`. QoS 0 passes only without a
    /// lease, so that a slow disk or mirror reorders no messages.
    pub(crate) fn after(waited: Duration, has_lease: bool) -> Self {
        match has_lease {
            false if waited >= WAIT_WITHOUT_LEASE => Self::Qos0,
            true if waited >= WAIT_WITH_LEASE => Self::Responses,
            _ => Self::Nothing,
        }
    }
}

/// The state of an open gate.
struct Opening {
    passing: Passing,
    /// The topics of the QoS 0 messages that are still held, as the client sees them.
    held_topics: HashSet<Box<str>>,
}

#[derive(Default)]
pub(crate) struct Gate {
    /// Whole packets, each part held until the store has written the given batch.
    parts: VecDeque<(u64, Vec<u8>)>,
    opening: Option<Box<Opening>>,
}

impl Gate {
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes() >= BYTES_MAX
    }

    pub(crate) fn bytes(&self) -> usize {
        self.parts.iter().map(|(_, held)| held.len()).sum()
    }

    pub(crate) fn passing(&self) -> Passing {
        self.opening.as_ref().map_or(Passing::Nothing, |it| it.passing)
    }

    /// Whether a QoS 0 message on this topic is held, which later ones must not overtake.
    pub(crate) fn holds_qos0(&self, topic: &str) -> bool {
        self.opening.as_ref().is_some_and(|it| it.held_topics.contains(topic))
    }

    /// The buffer for a new packet, if it has to wait.
    pub(super) fn last(&mut self) -> Option<&mut Vec<u8>> {
        self.parts.back_mut().map(|(_, held)| held)
    }

    /// Holds back all further output until the store has written `batch`.
    pub(crate) fn hold_until(&mut self, batch: u64) {
        if self.parts.back().is_none_or(|(held, _)| *held < batch) {
            self.parts.push_back((batch, Vec::new()));
        }
    }

    /// Appends to `out` what waited for store batches up to `batch`, and restores the strict order.
    pub(super) fn release(&mut self, batch: u64, out: &mut Vec<u8>) {
        self.opening = None;
        while let Some((_, held)) = self.parts.pop_front_if(|(of, _)| *of <= batch) {
            if out.is_empty() {
                *out = held;
            } else {
                out.extend_from_slice(&held);
            }
        }
    }

    /// Moves the packets that are `passing` to `out`. A QoS 0 message behind a held message stays if
    /// its topic `is_blocked`. Such a message has no topic alias (`Session::set_held`).
    pub(super) fn open(
        &mut self,
        passing: Passing,
        is_blocked: impl Fn(&str) -> bool,
        out: &mut Vec<u8>,
    ) {
        // Nothing may precede a CONNACK [MQTT-3.2.0-1].
        let first = self.parts.iter().find_map(|(_, held)| held.first());
        if self.is_empty() || first.is_some_and(|it| it >> 4 == kind::CONNACK) {
            return;
        }
        let (mut held_topics, mut is_behind_message) = (HashSet::new(), false);
        for (_, held) in &mut self.parts {
            for (frame, packet) in packets(&std::mem::take(held)) {
                let passes = match qos0_topic(frame, packet) {
                    Some(_) if passing < Passing::Qos0 => false,
                    Some(topic) if is_behind_message && is_blocked(topic) => {
                        held_topics.insert(topic.into());
                        false
                    }
                    Some(_) => true,
                    None => matches!(frame.kind(), kind::PINGRESP | kind::PUBACK),
                };
                is_behind_message |= !passes && frame.kind() == kind::PUBLISH;
                if passes { &mut *out } else { &mut *held }.extend_from_slice(packet);
            }
        }
        self.opening = Some(Box::new(Opening { passing, held_topics }));
    }
}

/// The whole packets at the start of `bytes`.
pub(crate) fn packets(mut bytes: &[u8]) -> impl Iterator<Item = (Frame, &[u8])> {
    std::iter::from_fn(move || {
        let frame = codec::cut(Version::V311, bytes, u32::MAX).ok()??;
        Some((frame, bytes.split_off(..frame.total)?))
    })
}

/// The topic, if the packet is a QoS 0 PUBLISH.
fn qos0_topic(frame: Frame, packet: &[u8]) -> Option<&str> {
    let is_qos0 = frame.kind() == kind::PUBLISH && frame.first & 0b0110 == 0;
    let (length, rest) = packet.get(frame.header..).filter(|_| is_qos0)?.split_first_chunk()?;
    str::from_utf8(rest.get(..u16::from_be_bytes(*length).into())?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONNACK: &[u8] = &[0x20, 2, 0, 0];
    const PINGRESP: &[u8] = &[0xd0, 0];
    const PUBACK: &[u8] = &[0x40, 2, 0, 1];
    const PUBREC: &[u8] = &[0x50, 2, 0, 2];
    const SUBACK: &[u8] = &[0x90, 3, 0, 3, 0];
    const QOS1_A: &[u8] = &[0x32, 5, 0, 1, b'a', 0, 1];
    const QOS0_A: &[u8] = &[0x30, 3, 0, 1, b'a'];
    const QOS0_B: &[u8] = &[0x30, 3, 0, 1, b'b'];

    /// A gate with one part for each packet.
    fn holding(packets: &[&[u8]]) -> Gate {
        Gate { parts: (1..).zip(packets.iter().map(|it| it.to_vec())).collect(), opening: None }
    }

    fn opened(gate: &mut Gate, passing: Passing) -> Vec<u8> {
        let mut out = Vec::new();
        gate.open(passing, |topic| topic == "a", &mut out);
        out
    }

    #[test]
    fn open_gate_passes_only_packets_that_need_no_journal() {
        let mut gate = holding(&[QOS0_A, QOS1_A, PUBREC, PINGRESP, QOS0_A, SUBACK, QOS0_B, PUBACK]);
        assert_eq!(opened(&mut gate, Passing::Responses), [PINGRESP, PUBACK].concat());
        assert_eq!(opened(&mut gate, Passing::Qos0), [QOS0_A, QOS0_B].concat());
        assert!(gate.holds_qos0("a") && !gate.holds_qos0("b"));
        let mut rest = Vec::new();
        gate.release(8, &mut rest);
        assert_eq!(rest, [QOS1_A, PUBREC, QOS0_A, SUBACK].concat());
        assert_eq!(gate.passing(), Passing::Nothing);
    }

    #[test]
    fn qos_0_passes_only_on_a_node_without_a_lease() {
        assert_eq!(Passing::after(WAIT_WITHOUT_LEASE / 2, false), Passing::Nothing);
        assert_eq!(Passing::after(WAIT_WITHOUT_LEASE, false), Passing::Qos0);
        assert_eq!(Passing::after(WAIT_WITHOUT_LEASE, true), Passing::Nothing);
        assert_eq!(Passing::after(Duration::MAX, true), Passing::Responses);
    }

    #[test]
    fn nothing_overtakes_a_connack() {
        let mut gate = holding(&[&[], CONNACK, PINGRESP]);
        assert!(opened(&mut gate, Passing::Qos0).is_empty());
        assert_eq!(gate.passing(), Passing::Nothing);
    }
}
