use super::rig::{QOS1, QOS2, Rig, message};
use crate::{Delivered, DropReason, Limits, MatchedOptions, Message, SessionExpiry};

fn expiring(number: u8, seconds: u32) -> Message {
    let mut message = message(number, QOS2);
    message.properties.message_expiry = Some(seconds);
    message
}

// [MQTT-3.3.2-5]
#[test]
fn expired_message_is_dropped_and_counted() {
    let mut rig = Rig::persistent();
    rig.disconnect();
    rig.deliver_message(expiring(1, 10));
    rig.deliver_message(expiring(2, 100));
    rig.wait(10);
    rig.reconnect();
    assert_eq!(rig.pumped(), [(2, 1, false)]);
    assert_eq!(rig.dropped(DropReason::Expired), 1);
    assert_eq!(rig.deliver_message(expiring(3, 0)), Delivered::Dropped(DropReason::Expired));
}

// [MQTT-3.3.2-6]
#[test]
fn forwarded_expiry_interval_is_reduced_by_the_time_queued() {
    let mut rig = Rig::persistent();
    rig.disconnect();
    rig.deliver_message(expiring(1, 100));
    rig.wait(30);
    rig.reconnect();
    assert_eq!(rig.pump_one().message_expiry, Some(70));
}

// [MQTT-4.3.3-7] [MQTT-4.3.3-13]
#[test]
fn in_flight_message_does_not_expire() {
    let mut rig = Rig::persistent();
    rig.deliver_message(expiring(1, 10));
    assert_eq!(rig.pumped(), [(1, 1, false)]);
    rig.wait(60);
    rig.session.sweep(rig.now, &mut rig.ops);
    rig.reconnect();
    let repeated = rig.pump_one();
    assert_eq!((repeated.dup, repeated.message_expiry), (true, Some(0)));
}

#[test]
fn expiry_sweep_drops_expired_messages_of_an_offline_session() {
    let mut rig = Rig::persistent();
    rig.disconnect();
    rig.deliver_message(expiring(1, 10));
    rig.deliver(2, QOS1);
    rig.wait(10);
    rig.session.sweep(rig.now, &mut rig.ops);
    assert_eq!((rig.session.inbox_messages(), rig.dropped(DropReason::Expired)), (1, 1));
}

#[test]
fn configured_maximum_message_expiry_drops_queued_messages_except_retained_replays() {
    let limits = Limits { message_expiry_max_s: Some(100), ..Limits::default() };
    let mut rig = Rig::new(limits, &super::rig::v5(SessionExpiry::Never));
    rig.disconnect();
    rig.deliver(1, QOS1);
    let retained = MatchedOptions { qos: QOS1, ..Default::default() }.for_retained();
    rig.deliver_with(message(2, QOS1), &retained);
    rig.wait(101);
    rig.connect(&super::rig::v5(SessionExpiry::Never));
    assert_eq!(rig.pumped(), [(2, 1, false)]);
    assert_eq!(rig.dropped(DropReason::Expired), 1);
}

#[test]
fn time_in_a_link_counts_towards_all_ages_except_the_maximum_of_the_queue() {
    let sent = |own_s: Option<u32>, max_age_s: Option<u32>, offline_s: u64| {
        let limits = Limits { message_expiry_max_s: Some(100), ..Limits::default() };
        let terms = crate::ConnectTerms { max_age_s, ..super::rig::v5(SessionExpiry::Never) };
        let mut rig = Rig::new(limits, &terms);
        rig.disconnect();
        let mut late = Message { received: rig.now, link_wait_s: 500, ..message(1, QOS1) };
        late.properties.message_expiry = own_s;
        rig.wait(500);
        let options = MatchedOptions { qos: QOS1, ..Default::default() };
        rig.session.deliver(rig.now, &late.into(), &options, &mut rig.ops);
        rig.wait(offline_s);
        rig.session.sweep(rig.now, &mut rig.ops);
        rig.connect(&terms);
        rig.pumped().len()
    };
    assert_eq!([sent(None, None, 99), sent(None, None, 100)], [1, 0]);
    assert_eq!([sent(Some(550), None, 49), sent(Some(550), None, 50)], [1, 0]);
    assert_eq!([sent(None, Some(550), 49), sent(None, Some(550), 50)], [1, 0]);
}
