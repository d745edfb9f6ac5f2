//! QoS 0 messages that overtake waiting QoS 1 messages.

use super::rig::{QOS0, QOS1, Rig, message, topic, v5};
use crate::{AliasUse, ConnectTerms, Limits, Message, Outgoing, QoS, SessionExpiry};

fn rig(receive_max: u16) -> Rig {
    let terms = ConnectTerms { receive_max, topic_alias_max: 5, ..v5(SessionExpiry::Never) };
    Rig::new(Limits { topic_aliases_max: 5, ..Limits::default() }, &terms)
}

fn deliver(rig: &mut Rig, number: u8, qos: QoS, name: &str, retain: bool) {
    rig.deliver_message(Message { topic: topic(name), retain, ..message(number, qos) });
}

fn short(packets: Vec<Outgoing>) -> Vec<(u8, AliasUse)> {
    let short = |packet| match packet {
        Outgoing::Publish(it) => (it.message.payload[0], it.alias),
        other => panic!("{other:?}"),
    };
    packets.into_iter().map(short).collect()
}

#[test]
fn qos_0_behind_a_journaled_message_gets_no_alias() {
    let mut rig = rig(10);
    for (number, qos) in [(1, QOS0), (2, QOS1), (3, QOS0)] {
        deliver(&mut rig, number, qos, "t", false);
    }
    let expected = [(1, AliasUse::Set(1)), (2, AliasUse::Known(1)), (3, AliasUse::None)];
    assert_eq!(short(rig.pump()), expected);
    rig.session.set_held(false);
    deliver(&mut rig, 4, QOS0, "t", false);
    assert_eq!(short(rig.pump()), [(4, AliasUse::Known(1))]);
}

#[test]
fn qos_0_overtakes_all_but_retained_messages_on_its_topic() {
    let mut rig = rig(1);
    deliver(&mut rig, 1, QOS1, "in-flight", true);
    deliver(&mut rig, 2, QOS1, "queued", true);
    deliver(&mut rig, 3, QOS1, "plain", false);
    assert_eq!(rig.pump().len(), 1);
    for (number, name) in (4..).zip(["in-flight", "queued", "blocked", "plain", "other"]) {
        deliver(&mut rig, number, QOS0, name, false);
    }
    let mut out = Vec::new();
    rig.session.pump_qos0(rig.now, usize::MAX, |it| it.as_str() == "blocked", &mut out);
    assert_eq!(short(out), [(7, AliasUse::None), (8, AliasUse::None)]);
    assert_eq!(rig.session.inbox_messages(), 5);
}

#[test]
fn retained_qos_0_waits_for_an_older_value_behind_a_full_window() {
    let mut rig = rig(1);
    deliver(&mut rig, 1, QOS1, "other", false);
    deliver(&mut rig, 2, QOS1, "state", true);
    deliver(&mut rig, 3, QOS0, "other", true);
    deliver(&mut rig, 4, QOS0, "state", true);
    assert_eq!(rig.pumped(), [(1, 1, false), (3, 0, false)]);
    rig.session.on_puback(1, &mut rig.ops);
    assert_eq!(rig.pumped(), [(2, 2, false), (4, 0, false)]);
}

#[test]
fn retained_qos_0_waits_for_earlier_messages_on_disk() {
    let mut rig = rig(10);
    let old = Message { topic: topic("state"), retain: true, ..message(1, QOS1) };
    rig.deliver_message(old.clone());
    rig.session.unload();
    deliver(&mut rig, 2, QOS0, "plain", false);
    deliver(&mut rig, 3, QOS0, "state", true);
    assert_eq!(rig.pumped(), [(2, 0, false)]);
    assert!(rig.session.refill(u64::MAX, &mut Vec::new()) > 0);
    rig.session.loaded(vec![(old.id, Some(old.into()))], &mut rig.ops);
    assert_eq!(rig.pumped(), [(1, 1, false), (3, 0, false)]);
}
