//! Randomized simulation of one session, shared by the property test, the fuzzer and the chaos
//! suite. The input bytes choose the next action of client, network, store or server, and a model
//! of the client checks the guarantees.
//!
//! Checked: no panic, bounded memory, unique packet IDs, Receive Maximum in both directions, first
//! deliveries in order, QoS 2 exactly once in both directions across disconnects, restarts and
//! takeovers, no uncounted loss, and that replaying the journal reproduces the session. In half of
//! the runs, the right to read topics is withdrawn and returned: nothing is sent without it.
#![allow(clippy::panic, reason = "the fuzzer detects violations by panics")]

mod client;
mod hostile;
mod publisher;
mod world;

use self::world::World;

/// Maximum steps per simulation; further input is ignored.
const STEPS_MAX: usize = 4_000;

/// Runs one simulation of a session, driven by `data`.
///
/// # Panics
/// If the session violates a guarantee.
pub fn session_ops(data: &[u8]) {
    session_life(data, |_| ());
}

/// Like [`session_ops`], for the chaos suite. After each step, calls `seen` with a fingerprint of
/// the session's state.
///
/// # Panics
/// If the session violates a guarantee, as in [`session_ops`].
pub fn session_life(data: &[u8], mut seen: impl FnMut(u64)) {
    let mut bytes = Bytes::new(data);
    let mut world = World::new(bytes.next());
    for _ in 0..STEPS_MAX {
        if bytes.is_empty() {
            break;
        }
        let (choice, detail) = (bytes.next(), bytes.next());
        world.step(choice, detail);
        world.check();
        seen(world.shape());
    }
    world.drain();
}

/// Lets a hostile client act on one session.
///
/// # Panics
/// If the session panics, exceeds its limits, or writes a journal that does not reproduce its
/// state.
pub fn session_hostile(data: &[u8]) {
    hostile::run(data);
}

/// Feeds bytes to all decoders. None may panic, and decoded values must survive a round trip.
///
/// # Panics
/// When a decoded value is not the same after encoding and decoding.
pub fn session_codec(data: &[u8]) {
    use crate::codec::{decode_export, decode_message, decode_op, encode_message, encode_op};
    use std::time::Duration;

    use spanmq_clock::Instant;

    let now = Instant::now();
    if let Ok(op) = decode_op(data) {
        let mut again = Vec::new();
        encode_op(&op, &mut again).expect("it was read from fewer bytes than the limit");
        assert_eq!(decode_op(&again).ok(), Some(op));
    }
    if let Ok(message) = decode_message(data, now, Duration::ZERO) {
        let mut again = Vec::new();
        encode_message(&message, now, &mut again).expect("it was read from fewer bytes");
        assert_eq!(decode_message(&again, now, Duration::ZERO).ok(), Some(message));
    }
    let _ = decode_export(data, now);
}

/// Reads the fuzz input byte by byte, and yields zeros after its end.
pub(super) struct Bytes<'a>(&'a [u8]);

impl<'a> Bytes<'a> {
    pub(super) const fn new(data: &'a [u8]) -> Self {
        Self(data)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn next(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 400,
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        // [MQTT-2.2.1-4] [MQTT-3.3.4-7] [MQTT-3.3.4-9] [MQTT-4.3.3-10] [MQTT-4.3.3-11]
        // [MQTT-4.4.0-1] [MQTT-4.6.0-1] [MQTT-4.6.0-6] [MQTT-4.9.0-1] [MQTT-4.9.0-2]
        #[test]
        fn session_guarantees_hold_across_disconnects_restarts_and_takeovers(
            data in proptest::collection::vec(any::<u8>(), 0..1_500)
        ) {
            super::session_ops(&data);
        }

        #[test]
        fn hostile_client_cannot_crash_its_session_or_exceed_its_limits(
            data in proptest::collection::vec(any::<u8>(), 0..3_000)
        ) {
            super::session_hostile(&data);
        }

        #[test]
        fn arbitrary_bytes_never_panic_the_session_decoders(
            mut data in proptest::collection::vec(any::<u8>(), 0..200),
            known_version in any::<bool>(),
        ) {
            if let Some(first) = data.first_mut().filter(|_| known_version) {
                *first = 1;
            }
            super::session_codec(&data);
        }
    }

    type Target = fn(&[u8]);

    #[test]
    fn saved_fuzzer_inputs_violate_no_session_guarantee() {
        let targets: [(&str, Target); 3] = [
            ("session_ops", super::session_ops),
            ("session_hostile", super::session_hostile),
            ("session_codec", super::session_codec),
        ];
        for (name, target) in targets {
            let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(name);
            for entry in std::fs::read_dir(corpus).unwrap() {
                target(&std::fs::read(entry.unwrap().path()).unwrap());
            }
        }
    }
}
