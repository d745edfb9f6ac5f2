//! Retained and plain messages on one topic of a class with `latest`.

use spanmq_link_protocol::message::{MessageRecord, Sender};
use spanmq_link_protocol::term::DecodeLimits;

use super::*;

impl Rig {
    fn latest() -> Self {
        Self::new(json!([{ "name": "state", "latest": true }]))
    }

    /// Adds a message for each letter. An upper-case letter stands for a retained one.
    fn publish(&mut self, age_ms: u64, letters: &str) {
        self.publish_at(Qos::AtLeastOnce, age_ms, letters);
    }

    fn publish_at(&mut self, qos: Qos, age_ms: u64, letters: &str) {
        for letter in letters.bytes() {
            let record = MessageRecord {
                id: [letter; 16],
                qos,
                from: Sender::Client("c".into()),
                retain: letter.is_ascii_uppercase(),
                dup: false,
                topic: "state/door".into(),
                payload: vec![letter].into(),
                timestamp_ms: 0,
                publisher: Default::default(),
                properties: Default::default(),
            };
            let (lane, at_ms) = (lane_of(&record.topic), expiry_clock_ms() - age_ms);
            let head = Head {
                lane,
                qos: record.qos,
                at_ms,
                ends_ms: None,
                is_retained: record.retain,
                logical_ms: self.logical_ms,
                is_traced: false,
                is_will: false,
                is_repeat: false,
            };
            let mut appends = Appends::default();
            let class = self.buffer.config.classes.of(&record.topic).cloned();
            appends.add(head, class, 0, |out| record.encode_compact_into(false, out));
            self.buffer.append(appends.finish(), Some(&mut self.copies));
        }
    }

    /// Fetches up to `count` messages, which stay in flight.
    fn letters(&mut self, count: usize) -> String {
        let items = fetch(&mut self.buffer, 0, count).into_iter();
        let records =
            items.flat_map(|it| MessageRecord::decode(it.payload, DecodeLimits::default()));
        records.map(|it| char::from(it.message.payload[0])).collect()
    }
}

#[test]
fn plain_message_keeps_the_retained_one_through_restart_and_failover() {
    for (published, sent) in [("Abc", "Ac"), ("aB", "B"), ("AbC", "C"), ("aBcDef", "Df")] {
        let (mut rig, mut other) = (Rig::latest(), Rig::latest());
        rig.publish(0, published);
        assert_eq!(rig.letters(10), sent);
        rig.restart();
        other.adopt(std::mem::take(&mut rig.copies));
        assert_eq!([rig.letters(10), other.letters(10)], [sent; 2]);
    }
}

#[test]
fn retained_message_replaces_both_whether_they_are_in_flight_or_not() {
    for in_flight in 1..=2 {
        let mut rig = Rig::latest();
        rig.publish(0, "Ab");
        rig.letters(in_flight);
        rig.publish(0, "Cd");
        assert_eq!(rig.letters(10), "Cd");
    }
}

#[test]
fn recovered_retained_message_goes_before_a_newer_plain_one() {
    for (newer, sent) in [("c", "Ac"), ("C", "C"), ("Cd", "Cd")] {
        let (mut lost, mut rig) = (Rig::latest(), Rig::latest());
        lost.publish(500, "Ab");
        rig.publish(0, newer);
        rig.adopt(lost.copies);
        assert_eq!(rig.letters(10), sent);
    }
}

#[test]
fn compaction_keeps_the_plain_message_behind_the_retained_one() {
    let mut rig = Rig::latest();
    rig.publish(0, "A");
    // This record uses up the budget of one compaction, between the two of the topic.
    rig.add(&[format!("state/large={}", "x".repeat(300_000))]);
    rig.publish(0, "b");
    for _ in 0..50 {
        rig.add(&[format!("state/busy={}", "x".repeat(100_000))]);
        rig.restart();
        assert_eq!([(); 4].map(|()| rig.letters(1)).concat(), "Ab");
    }
}

#[test]
fn clean_stop_keeps_the_plain_message_behind_the_retained_one_at_any_qos() {
    let all = [Qos::AtMostOnce, Qos::AtLeastOnce];
    for (retained, plain) in all.into_iter().flat_map(|first| all.map(|second| (first, second))) {
        let mut rig = Rig::latest();
        rig.publish_at(retained, 0, "A");
        rig.publish_at(plain, 0, "b");
        for _ in 0..2 {
            rig.buffer.finish();
            rig.restart();
        }
        assert_eq!(rig.letters(10), "Ab", "{retained:?}, {plain:?}");
    }
}

#[test]
fn clean_stop_keeps_qos_0_on_its_side_of_a_mark() {
    for (letter, is_marked) in [("a", true), ("A", false)] {
        let mut rig = Rig::latest();
        rig.logical_ms = 1.try_into().ok();
        if is_marked {
            rig.publish_at(Qos::AtMostOnce, 0, letter);
            rig.logical_ms = 101.try_into().ok();
            rig.add(&["state/other=1"]);
        } else {
            rig.add(&["state/other=1"]);
            rig.logical_ms = 101.try_into().ok();
            rig.publish_at(Qos::AtMostOnce, 0, letter);
        }
        rig.buffer.finish();
        rig.restart();
        assert!(rig.buffer.has_until("state", 100), "{letter}");
    }
}
