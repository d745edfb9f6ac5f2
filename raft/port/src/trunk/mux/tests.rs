//! Two [`Mux`]es, joined by byte buffers.

use proptest::prelude::*;

use super::*;
use crate::frame::{self, Frame, FrameDecoder, FrameError};

const DIALLER: usize = 0;
const ACCEPTOR: usize = 1;

struct Pair {
    sides: [Mux; 2],
    /// The bytes on their way to each side.
    lines: [FrameDecoder; 2],
}

fn cx() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

fn message(seq: u64, bytes: usize) -> WireFrame {
    WireFrame { seq, body: vec![seq as u8; bytes].into() }
}

impl Pair {
    fn new() -> Self {
        let lines = [(); 2].map(|()| FrameDecoder::new(frame::FRAME_BYTES_MAX));
        Self {
            sides: [Side::Dialler, Side::Acceptor].map(|it| Mux::new(it, &PortTuning::default())),
            lines,
        }
    }

    /// A trunk whose wires have the numbers and channels `0..count`.
    fn with_wires(count: u16) -> Self {
        let mut pair = Self::new();
        (0..count).for_each(|channel| _ = pair.sides[DIALLER].open(channel, None));
        pair.settle();
        pair
    }

    /// Moves one batch from a side to the other.
    fn carry(&mut self, from: usize, limit: usize) -> Result<(), FrameError> {
        self.sides[from].write(self.lines[1 - from].buffer_mut(), limit);
        while let Some(frame) = self.lines[1 - from].decode()? {
            self.sides[1 - from].receive(frame)?;
        }
        Ok(())
    }

    fn settle(&mut self) {
        while let Some(side) = self.sides.iter().position(Mux::has_output) {
            self.carry(side, 1).unwrap();
        }
    }

    fn take(&mut self, side: usize, wire: WireId, limit: usize) -> Vec<WireFrame> {
        let mut frames = Vec::new();
        let _ = self.sides[side].poll_take(wire, limit, &cx(), |frame| frames.push(frame));
        frames
    }

    /// Sends on a wire that nobody reads until its queue is full. Returns the number of messages.
    fn fill(&mut self, wire: WireId, bytes: usize) -> u64 {
        let is_full = |seq: &u64| {
            self.settle();
            self.sides[DIALLER].try_send(wire, message(*seq, bytes)).is_err()
        };
        (0..).find(is_full).unwrap()
    }
}

#[test]
fn frames_of_a_shared_trunk_match_their_golden_bytes() {
    let (mut pair, mut out) = (Pair::new(), BytesMut::new());
    let dialler = &mut pair.sides[DIALLER];
    let wire = dialler.open(0x0102, None);
    dialler.try_send(wire, message(7, 1)).unwrap();
    dialler.release(wire);
    dialler.write(&mut out, usize::MAX);
    let open = [0, 0, 0, 8, 1, 13, 0, 0, 0, 0, 1, 2];
    let data = [0, 0, 0, 15, 1, 16, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7, 7];
    assert_eq!(out, [&open[..], &data, &[0, 0, 0, 6, 1, 18, 0, 0, 0, 0]].concat());
}

#[test]
fn label_follows_the_channel_in_the_frame_that_opens_a_wire() {
    let (mut pair, mut out) = (Pair::new(), BytesMut::new());
    pair.sides[DIALLER].open(0x0102, Some(9));
    pair.sides[DIALLER].write(&mut out, usize::MAX);
    assert_eq!(out, [0, 0, 0, 16, 1, 13, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0, 9][..]);
}

#[test]
fn local_trunk_finishes_after_its_wire_has_delivered_everything() {
    let mut pair = Pair::new();
    let [wire, _] = pair.sides.each_mut().map(Mux::open_local);
    pair.sides[DIALLER].try_send(wire, Outgoing::new(message(1, 10), &[])).unwrap();
    pair.sides[DIALLER].release(wire);
    assert!(!pair.sides.iter().any(Mux::is_finished));
    pair.settle();
    assert!(pair.sides.iter().all(Mux::is_finished));
    assert_eq!(pair.take(ACCEPTOR, wire, 2), [message(1, 10)]);
}

#[test]
fn unread_wire_holds_one_window_and_delays_no_other() {
    for bytes in [0, 100_000, 3 << 20] {
        let mut pair = Pair::with_wires(2);
        let sent = pair.fill(0, bytes);
        assert!(pair.sides[ACCEPTOR].wires[&0].incoming.bytes < WINDOW + bytes + MESSAGE_BYTES);
        pair.sides[DIALLER].try_send(1, message(1, 10)).unwrap();
        pair.settle();
        assert_eq!(pair.take(ACCEPTOR, 1, 9), [message(1, 10)]);
        for seq in 0..sent {
            assert!(pair.take(ACCEPTOR, 0, 1) == [message(seq, bytes)], "message {seq}");
            pair.settle();
        }
    }
}

#[test]
fn small_message_waits_for_one_part_of_a_large_one() {
    let mut pair = Pair::with_wires(2);
    pair.sides[DIALLER].try_send(0, message(1, 10 << 20)).unwrap();
    pair.sides[DIALLER].try_send(1, message(2, 10)).unwrap();
    pair.carry(DIALLER, PART_BYTES + 100).unwrap();
    assert_eq!(
        (pair.take(ACCEPTOR, 0, 9), pair.take(ACCEPTOR, 1, 9)),
        (vec![], vec![message(2, 10)])
    );
    pair.settle();
    assert!(pair.take(ACCEPTOR, 0, 9) == [message(1, 10 << 20)]);
}

/// A message whose body after the first `head` bytes is a span.
fn marked(head: usize, span: &[u8]) -> Outgoing {
    let body = Bytes::from([&vec![0xff; head], span].concat());
    Outgoing::new(WireFrame { seq: 0, body }, std::slice::from_ref(&(head..head + span.len())))
}

/// Sends a message, checks that it arrives, and returns the bytes that have crossed the trunk.
fn cross(pair: &mut Pair, wire: WireId, message: Outgoing) -> usize {
    let mut out = BytesMut::new();
    pair.sides[DIALLER].try_send(wire, message.clone()).unwrap();
    pair.sides[DIALLER].write(&mut out, usize::MAX);
    pair.lines[ACCEPTOR].buffer_mut().extend_from_slice(&out);
    pair.carry(DIALLER, 0).unwrap();
    assert!(pair.take(ACCEPTOR, wire, 9) == [message.frame]);
    pair.settle();
    out.len()
}

#[test]
fn pieces_match_their_golden_bytes() {
    let (mut pair, mut out) = (Pair::with_wires(2), BytesMut::new());
    (0..2)
        .for_each(|wire| pair.sides[DIALLER].try_send(wire, marked(wire as usize, &[7])).unwrap());
    pair.sides[DIALLER].write(&mut out, usize::MAX);
    let end = |wire| [0, 0, 0, 14, 1, 16, 0, 0, 0, wire, 0, 0, 0, 0, 0, 0, 0, 0];
    let keep = [0, 0, 0, 12, 1, 19, 0, 0, 0, 0, 1, 0, 0, 0, 1, 7];
    let repeat = [0, 0, 0, 17, 1, 19, 0, 0, 0, 1, 0, 0, 0, 0, 1, 0xff, 2, 0, 0, 0, 0];
    assert_eq!(out, [&keep[..], &end(0), &repeat, &end(1)].concat());
}

#[test]
fn span_crosses_once_wherever_it_lies_in_its_messages_until_it_is_forgotten() {
    let mut pair = Pair::with_wires(3);
    let span =
        |seed: u32| Vec::from_iter((0..250_000).flat_map(|it| (it ^ seed << 24).to_le_bytes()));
    assert!(cross(&mut pair, 0, marked(10, &span(0))) > 1_000_000);
    assert!(cross(&mut pair, 1, marked(3, &span(0))) < 200);
    (1..5).for_each(|seed| _ = cross(&mut pair, 0, marked(0, &span(seed))));
    assert!(cross(&mut pair, 2, marked(0, &span(4))) < 200);
    assert!(cross(&mut pair, 2, marked(0, &span(0))) > 700_000);
}

#[test]
fn repeated_span_counts_towards_a_batch_with_its_full_size() {
    let mut pair = Pair::with_wires(1);
    cross(&mut pair, 0, marked(0, &[7; 100_000]));
    (0..20).for_each(|_| pair.sides[DIALLER].try_send(0, marked(0, &[7; 100_000])).unwrap());
    pair.carry(DIALLER, 100_000).unwrap();
    assert_eq!(pair.take(ACCEPTOR, 0, 20).len(), 2);
}

#[test]
fn span_is_kept_even_if_its_wire_has_ended_at_the_receiver() {
    let mut pair = Pair::with_wires(2);
    pair.sides[DIALLER].try_send(0, marked(0, &[7; 999])).unwrap();
    pair.sides[ACCEPTOR].release(0);
    pair.sides[ACCEPTOR].write(pair.lines[DIALLER].buffer_mut(), usize::MAX);
    pair.carry(DIALLER, usize::MAX).unwrap();
    assert!(cross(&mut pair, 1, marked(0, &[7; 999])) < 99);
}

#[test]
fn pieces_that_are_truncated_unknown_or_too_large_end_the_trunk() {
    let keep = [&[1, 0, 16, 0, 0][..], &vec![7; 1 << 20]].concat();
    let too_large = [keep, [2, 0, 0, 0, 0].repeat(16)].concat();
    for pieces in [&[0, 0, 0, 0, 2, 7][..], &[2, 0, 0, 0, 0], &[3, 0, 0, 0, 0], &[1, 0], &too_large]
    {
        let frame = Frame::new(FrameKind::Pieces, [&[0; 4], pieces].concat());
        assert!(Pair::with_wires(1).sides[ACCEPTOR].receive(frame).is_err());
    }
}

#[test]
fn wire_without_credit_closes_at_once() {
    let mut pair = Pair::with_wires(1);
    pair.fill(0, 100_000);
    pair.sides[DIALLER].release(0);
    pair.settle();
    assert!(pair.sides[DIALLER].wires.is_empty() && pair.sides[ACCEPTOR].error(0).is_some());
}

#[test]
fn shortcut_gets_a_message_only_while_the_consumer_waits() {
    let mut pair = Pair::with_wires(1);
    pair.sides[DIALLER].set_shortcut(0, Arc::new(|_| true));
    let is_offered = |pair: &mut Pair| {
        let ack = Frame::new(FrameKind::Data, vec![0; 12]);
        matches!(pair.sides[DIALLER].receive(ack), Ok(Received::Shortcut(..)))
    };
    assert!(!is_offered(&mut pair));
    assert_eq!(pair.take(DIALLER, 0, 1).len(), 1);
    assert!(!is_offered(&mut pair), "the consumer may still be handling the first");
    assert_eq!([(); 2].map(|()| pair.take(DIALLER, 0, 1).len()), [1, 0]);
    assert!(is_offered(&mut pair) && is_offered(&mut pair));
}

#[test]
fn peer_that_breaks_the_protocol_ends_the_trunk() {
    let frame = |kind, rest: &[u8]| Frame::new(kind, [&[0; 4], rest].concat());
    for (frame, times) in [
        (frame(FrameKind::Data, &[0; 1 << 20]), 9),
        (frame(FrameKind::Part, &[0; 1 << 20]), 17),
        (frame(FrameKind::Data, &[0; 7]), 1),
        (frame(FrameKind::Credit, &[0, 0, 0, 1]), 1),
        (frame(FrameKind::Open, &[0, 9]), 1),
        (frame(FrameKind::Request, &[]), 1),
    ] {
        let acceptor = &mut Pair::with_wires(1).sides[ACCEPTOR];
        let refused = (1..=20).find(|_| acceptor.receive(frame.clone()).is_err());
        assert_eq!(refused, Some(times), "{:?}", frame.kind);
    }
}

#[derive(Debug, Clone)]
enum Step {
    Send(usize),
    Take(usize),
    Carry(usize),
    Release,
}

fn step() -> impl Strategy<Value = (usize, WireId, Step)> {
    let step = prop_oneof![
        20 => prop_oneof![0..100_usize, PART_BYTES - 1..PART_BYTES + 2, Just(3 << 20)].prop_map(Step::Send),
        5 => (1..5_usize).prop_map(Step::Take),
        15 => prop_oneof![Just(1), Just(usize::MAX)].prop_map(Step::Carry),
        1 => Just(Step::Release),
    ];
    (0..2_usize, 0..3_u32, step)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn each_wire_delivers_in_order_and_loses_a_tail_only_if_it_was_closed(
        steps in proptest::collection::vec(step(), 0..150),
    ) {
        let mut pair = Pair::with_wires(3);
        // By the receiving side and the wire.
        let mut due = BTreeMap::<(usize, WireId), VecDeque<WireFrame>>::new();
        let mut released = Vec::new();
        for (seq, (side, wire, step)) in (0..).zip(steps) {
            match step {
                Step::Carry(limit) => pair.carry(side, limit).unwrap(),
                _ if released.contains(&(side, wire)) => {}
                Step::Send(bytes) => {
                    // Few different bodies, so that the spans of every other message repeat.
let frame = WireFrame { seq, ..message(seq % 3, bytes) };
let spans = [0..bytes / 4, bytes / 3..bytes];
let marked = Outgoing::new(frame.clone(), &spans[..2 * (seq % 2) as usize]);
if pair.sides[side].try_send(wire, marked).is_ok() {
                        due.entry((1 - side, wire)).or_default().push_back(frame);
                    }
                }
                Step::Take(limit) => for frame in pair.take(side, wire, limit) {
                    prop_assert!(due.entry((side, wire)).or_default().pop_front() == Some(frame));
                },
                Step::Release => {
                    pair.sides[side].stop_reading(wire);
                    pair.sides[side].release(wire);
                    released.push((side, wire));
                }
            }
        }
        for ((side, wire), frames) in due {
            let may_end = released.iter().any(|(_, closed)| *closed == wire);
            for frame in frames {
                pair.settle();
                let taken = pair.take(side, wire, 1);
                prop_assert!(taken == [frame] || may_end && taken.is_empty());
            }
        }
        pair.settle();
        for (side, wire) in released {
            prop_assert!(!pair.sides[side].wires.contains_key(&wire));
            prop_assert!(pair.sides[1 - side].error(wire).is_some());
        }
    }
}
