//! Tests that a message or filter which the remote refuses never blocks the others.

use super::*;
use crate::send::Answer;

fn on(topic: &str, number: u8) -> MessageRecord {
    MessageRecord { topic: topic.into(), ..record(number) }
}

fn warns(commands: &[Command], word: ReasonWord) -> bool {
    commands.iter().any(|it| matches!(it, Command::Warn(reason) if reason.word == word))
}

/// Sends `records`, and resends them after each disconnect, to a remote that reads them all but
/// acknowledges only those selected by `answers`. Returns the result for each record after at most
/// ten simulated minutes, and whether the link has raised a warning.
fn send_all(records: &[MessageRecord], answers: fn(u8) -> bool) -> (Vec<Option<SendResult>>, bool) {
    let mut rig = Rig::new(|_| {});
    let (mut results, mut has_warned) = (vec![None; records.len()], false);
    let end = rig.now + Duration::from_secs(600);
    while rig.now < end && results.contains(&None) {
        let open: Vec<_> = (0..records.len()).filter(|it| results[*it].is_none()).collect();
        let mut sent = rig.offer_records(open.iter().map(|it| records[*it].clone()).collect());
        while let Some(at) = sent.iter().position(|(_, number)| answers(*number)) {
            let (id, _) = sent.remove(at);
            for command in rig.step(Event::PubAck { id, code: 0.into() }) {
                if let Command::Publish { id: Some(id), record, .. } = command {
                    sent.push((id, record.payload[0]));
                }
            }
        }
        rig.wait(15);
        rig.step(Event::Progress(Progress { read_until: Some(rig.now) }));
        has_warned |= warns(&rig.wait(15), ReasonWord::PublishUnacknowledged);
        for (at, result) in open.into_iter().zip(rig.results()) {
            results[at] = result.filter(|it| *it != SendResult::Unsent);
        }
        rig.wait(5);
    }
    (results, has_warned)
}

#[test]
fn never_acknowledged_message_is_reported_and_later_ones_are_delivered() {
    let records: Vec<_> = (0..=100).map(record).collect();
    let (results, has_warned) = send_all(&records, |number| number > 0);
    assert_eq!(results[0], Some(SendResult::Ignored));
    assert!(has_warned && results[1..].iter().all(|it| *it == Some(SendResult::Code(0.into()))));
}

#[test]
fn remote_that_acknowledges_nothing_makes_messages_wait_but_refuses_none() {
    let records: Vec<_> = (0..50).map(|it| on(&format!("up/{it}"), it)).collect();
    let waits = Some(SendResult::Unanswered);
    assert_eq!(send_all(&records, |_| false), (vec![waits; 50], true));
}

#[test]
fn link_stays_mostly_online_despite_filters_that_cause_disconnects() {
    let explicit: fn(&str) -> _ =
        |filter| if filter.contains("ok") { Ok(1) } else { Err(ReasonWord::AclDenied) };
    let silent: fn(&str) -> _ =
        |filter| if filter.contains("ok") { Ok(1) } else { Err(ReasonWord::ConnectionLost) };
    for acl in [explicit, silent] {
        let mut rig = Rig::new(|_| {});
        (rig.machine, rig.acl) = (Rig::machine(Filters::new(), rig.now, 100), acl);
        rig.want(["t/ok"]);
        rig.wait(0);
        rig.want((0..15).map(|it| format!("t/denied/{it}")).chain(["t/ok".to_owned()]));
        let online = (0..300).filter(|_| {
            rig.wait(1);
            rig.machine.phase().0 == crate::replication::Phase::Online
        });
        let online = online.count();
        assert!(online > 240 && rig.logins < 20, "online for {online} s, {} logins", rig.logins);
        assert!(rig.subscribed.contains("t/ok"));
    }
}

/// The messages of a resumed session arrive before the SUBACK, and a disk is full or slow.
#[test]
fn filter_is_not_blamed_if_the_link_itself_closes_the_connection_before_the_suback() {
    closes_without_blaming_the_filter(|rig| rig.acl = |_| Err(ReasonWord::NoQuorum));
    closes_without_blaming_the_filter(|rig| rig.acl = |_| Err(ReasonWord::DeliveryTimeout));
}

fn closes_without_blaming_the_filter(set_up: fn(&mut Rig)) {
    let mut rig = Rig::new(|_| {});
    set_up(&mut rig);
    rig.want(["t/valve"]);
    let blames =
        |it: &Command| matches!(it, Command::Warn(it) if it.word == ReasonWord::SubscriptionDenied);
    while rig.logins < 8 {
        assert!(!rig.wait(1).iter().any(blames));
    }
    rig.acl = |_| Ok(1);
    while rig.logins < 9 {
        rig.wait(1);
    }
    assert_eq!(rig.subscribed, Filters::from(["t/valve".to_owned()]));
}

#[test]
fn link_subscribes_to_its_configured_filter_if_the_remote_refuses_a_narrower_one() {
    let mut rig = Rig::new(|_| {});
    rig.acl = |filter| Ok(if filter == "t/#" { 1 } else { 0x87 });
    rig.want(["t/valve"]);
    assert_eq!(rig.subscribed, Filters::from(["t/#".to_owned()]));
    let asks = |it: &Command| matches!(it, Command::Subscribe { .. });
    assert!(
        !(0..100).any(|_| rig.wait(1).iter().any(asks)),
        "retrying the refused filter would duplicate messages"
    );
    rig.want([""; 0]);
    assert_eq!(rig.subscribed, Filters::new());
}

#[test]
fn only_a_message_whose_topic_mqtt_cannot_express_is_dropped() {
    let mut records = vec![on(&"t".repeat(65_536), 0), record(1), record(2), record(3), record(4)];
    records[1].properties.response_topic = Some(String::new());
    records[2].properties.user_properties.push(("serial".into(), "A17\0".into()));
    records[3].properties.correlation_data = Some(vec![0; 65_536].into());
    let mut rig = Rig::new(|_| {});
    let sent = rig.offer_records(records);
    assert!(sent.iter().map(|(_, number)| *number).eq(1..5), "{sent:?}");
    let answer = rig.results()[0].unwrap().answer(false);
    assert!(matches!(answer, Answer::Dropped(it) if it.word == ReasonWord::MessageUnsendable));
}

#[test]
fn properties_that_mqtt_cannot_express_are_removed() {
    let mut properties = record(0).properties;
    properties.user_properties.push(("unit".into(), "K".into()));
    let valid = properties.clone();
    properties.response_topic = Some("a/#".into());
    properties.content_type = Some("text\0".into());
    properties.correlation_data = Some(vec![0; 65_536].into());
    properties.user_properties.push(("serial".into(), "A17\0".into()));
    properties.remove_invalid();
    assert_eq!(properties, valid);
}
