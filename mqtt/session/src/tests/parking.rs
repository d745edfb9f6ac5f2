//! Messages that the client may not read wait in the session, and hold up no others.

use super::rig::{QOS0, QOS1, QOS2, Rig, message, v5};
use crate::{
    AckOutcome, ConnectTerms, Delivered, DropReason, Limits, Overflow, PubrecOutcome, QueuePart,
    SessionExpiry,
};

impl Rig {
    /// Screens the queue after a change of rights that denies the messages with these numbers.
    fn deny(&mut self, numbers: &[u8]) {
        self.session.doubt_queue();
        let denied = self.session.doubted().filter(|(_, it, _)| numbers.contains(&it.payload[0]));
        let denied = denied.map(|(seq, ..)| seq).collect();
        self.session.park(denied, &mut self.ops);
    }

    fn numbers(&mut self) -> Vec<u8> {
        self.pumped().into_iter().map(|it| it.0).collect()
    }
}

#[test]
fn doubted_queue_sends_nothing_and_parked_messages_follow_in_order() {
    let mut rig = Rig::persistent();
    (0..)
        .zip([QOS1, QOS0, QOS2, QOS1, QOS0])
        .for_each(|(number, qos)| _ = rig.deliver(number, qos));
    rig.session.doubt_queue();
    assert_eq!(rig.session.pump_qos0(rig.now, usize::MAX, |_| false, &mut Vec::new()), 0);
    assert_eq!(rig.numbers(), [0; 0]);
    rig.deny(&[0, 1, 2]);
    assert_eq!(rig.numbers(), [3, 4]);
    let listed = rig.session.waiting(QueuePart::Queued, None, 10);
    assert_eq!(Vec::from_iter(listed.iter().map(|it| it.entry.seq)), [0, 1, 2]);
    rig.deny(&[]);
    assert_eq!(rig.numbers(), [0, 1, 2]);
}

// [MQTT-4.4.0-1]
#[test]
fn parked_retransmission_keeps_its_packet_id_and_a_released_flow_completes() {
    let mut rig = Rig::persistent();
    (0..).zip([QOS2, QOS2, QOS1, QOS2]).for_each(|(number, qos)| _ = rig.deliver(number, qos));
    let ids = Vec::from_iter(rig.pumped().into_iter().map(|it| it.1));
    rig.session.on_pubrec(ids[0], 0.into(), &mut rig.ops);
    rig.connect(&ConnectTerms { receive_max: 2, ..v5(SessionExpiry::Never) });
    rig.deliver(4, QOS1);
    rig.deny(&[0, 1, 2, 3]);
    let sent = rig.pumped();
    assert_eq!((sent.len(), sent[0], sent[1].0), (2, (255, ids[0], false), 4));
    assert!(!ids.contains(&sent[1].1));
    // The client may answer for a copy that it has got on the earlier connection.
    assert_eq!(rig.session.on_puback(ids[1], &mut rig.ops), AckOutcome::Unknown);
    assert_eq!(rig.session.on_puback(ids[2], &mut rig.ops), AckOutcome::Done);
    assert_eq!(rig.session.on_pubrec(ids[3], 0.into(), &mut rig.ops), PubrecOutcome::Release);
    for id in [ids[0], ids[3]] {
        assert_eq!(rig.session.on_pubcomp(id, &mut rig.ops), AckOutcome::Done);
    }
    assert_eq!(rig.pumped(), []);
    rig.deny(&[]);
    assert_eq!(rig.pumped(), [(1, ids[1], true)]);
}

#[test]
fn parked_messages_make_way_for_new_ones_even_with_drop_newest() {
    let overflow = Overflow::DropNewest;
    let limits =
        Limits { inbox_messages_max: 2, spill_messages_max: 0, overflow, ..Limits::default() };
    let mut rig = Rig::new(limits, &v5(SessionExpiry::Never));
    (0..2).for_each(|number| _ = rig.deliver(number, QOS1));
    rig.deny(&[0, 1]);
    assert_eq!(rig.deliver_message(message(2, QOS1)), Delivered::Queued);
    assert_eq!(rig.dropped(DropReason::Evicted), 1);
    rig.deny(&[]);
    assert_eq!(rig.numbers(), [1, 2]);
}
