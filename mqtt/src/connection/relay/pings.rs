//! Answers the PINGREQs of a relayed client if its session's node is late with them, so that the client
//! outlasts a short cut between the two nodes. Does no I/O.

use std::time::Duration;

use spanmq_compress::OfferResponse;
use tokio::time::Instant;

use super::boundary::Boundary;
use crate::codec::kind;

/// How long the session's node has to answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// Follows both directions of a relayed connection.
#[derive(Debug, Default)]
pub(super) struct Pings {
    input: Boundary,
    output: Boundary,
    /// Whether the client has accepted compression, which can hide pings and their answers.
    is_compressed: bool,
    unanswered: usize,
    due: Option<Instant>,
    /// The number of pings that this node has answered. Their second answers must be left out.
    answered_here: usize,
}

impl Pings {
    /// Whether the output is past the CONNACK and between two packets.
    pub(super) fn is_output_whole(&self) -> bool {
        self.output.is_whole()
    }

    /// When to call [`Self::answer`]. An answer cannot interrupt a packet.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.filter(|_| self.output.is_whole())
    }

    pub(super) fn note_input(&mut self, mut bytes: &[u8], now: impl Fn() -> Instant) {
        if !self.input.has_begun() && !bytes.is_empty() {
            self.is_compressed =
                !matches!(OfferResponse::take(&mut &*bytes), OfferResponse::Declined);
        }
        while let Some((kind, _)) = self.input.take(&mut bytes) {
            if kind == kind::PINGREQ && self.input.is_whole() && !self.is_compressed {
                self.unanswered += 1;
                self.due.get_or_insert_with(|| now() + PATIENCE);
            }
        }
    }

    /// Passes the output of the session's node to `write`, without the answers that the client has.
    pub(super) fn filter_output(&mut self, mut bytes: &[u8], mut write: impl FnMut(&[u8])) {
        let (mut kept, mut kept_bytes) = (bytes, 0);
        while let Some((kind, length)) = self.output.take(&mut bytes) {
            let is_whole = usize::from(self.output.is_whole());
            if kind == kind::PINGRESP && self.answered_here > 0 {
                self.answered_here -= is_whole;
                write(&kept[..kept_bytes]);
                (kept, kept_bytes) = (bytes, 0);
                continue;
            }
            if kind == kind::PINGRESP {
                self.unanswered = self.unanswered.saturating_sub(is_whole);
                self.due.take_if(|_| self.unanswered == 0);
            }
            kept_bytes += length;
        }
        write(kept);
    }

    /// Returns the number of PINGRESPs that this node must send now.
    pub(super) fn answer(&mut self) -> usize {
        self.due = None;
        self.answered_here += self.unanswered;
        std::mem::take(&mut self.unanswered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONNACK: [u8; 4] = [0x20, 2, 0, 0];
    const PINGREQ: [u8; 2] = [0xc0, 0];
    const PINGRESP: [u8; 2] = [0xd0, 0];
    /// Its topic and payload look like a PINGREQ and a PINGRESP.
    const PUBLISH: [u8; 8] = [0x30, 6, 0, 2, 0xc0, 0, 0xd0, 0];

    fn output(pings: &mut Pings, bytes: &[u8], cut: usize) -> Vec<u8> {
        let mut written = Vec::new();
        bytes.chunks(cut).for_each(|it| pings.filter_output(it, |it| written.extend(it)));
        written
    }

    fn connected() -> Pings {
        let mut pings = Pings::default();
        assert_eq!(output(&mut pings, &CONNACK, 4), CONNACK);
        pings
    }

    #[test]
    fn each_ping_gets_one_answer_for_any_chunk_size() {
        for cut in 1..25 {
            let (mut pings, now) = (connected(), Instant::now());
            let input = [&PINGREQ[..], &PUBLISH, &PINGREQ].concat();
            input.chunks(cut).for_each(|it| pings.note_input(it, || now));
            assert_eq!((pings.due(), pings.answer()), (Some(now + PATIENCE), 2));
            pings.note_input(&PINGREQ, || now);
            let late = [&PUBLISH[..], &PINGRESP, &PINGRESP, &PUBLISH, &PINGRESP].concat();
            assert_eq!(
                output(&mut pings, &late, cut),
                [&PUBLISH[..], &PUBLISH, &PINGRESP].concat()
            );
            assert_eq!(pings.due(), None);
        }
    }

    #[test]
    fn answer_waits_for_the_end_of_a_packet() {
        let mut pings = connected();
        pings.note_input(&PINGREQ, Instant::now);
        output(&mut pings, &PUBLISH[..3], 3);
        assert_eq!(pings.due(), None);
        output(&mut pings, &PUBLISH[3..], 3);
        assert!(pings.due().is_some());
    }

    #[test]
    fn compressed_link_is_not_answered() {
        let (mut pings, effort) = (connected(), spanmq_compress::Effort::Limited);
        pings.note_input(&[&effort.acceptance()[..], &PINGREQ].concat(), Instant::now);
        assert_eq!(pings.due(), None);
    }
}
