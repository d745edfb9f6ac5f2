//! Which drops count as the loss of an acknowledged message.

use spanmq_link_protocol::config::DurationOrInfinity;
use spanmq_link_protocol::reason::ReasonWord;
use spanmq_queue::backlog::Limit as Ending;
use spanmq_queue::loss::{LossCounts, LossReason};

use super::*;

fn aged(qos: Qos, age_ms: u64, own_ms: Option<u64>) -> Append {
    let at_ms = expiry_clock_ms() - age_ms;
    let head = Head {
        lane: 0,
        qos,
        at_ms,
        ends_ms: own_ms.map(|own| at_ms + own),
        is_retained: false,
        logical_ms: None,
        is_traced: false,
        is_will: false,
        is_repeat: false,
    };
    until(head, "m")
}

#[test]
fn overflow_is_a_loss_unless_the_publisher_is_refused() {
    for (overflow, lost) in
        [(Overflow::DropOldest, 2), (Overflow::DropNewest, 2), (Overflow::RejectQos1, 0)]
    {
        let dir = tempfile::tempdir().unwrap();
        let disk_max_bytes = ByteSize::from_bytes(HEADER_BYTES + 3);
        let config = BufferConfig { overflow, disk_max_bytes, ..BufferConfig::default() };
        let mut buffer = open(dir.path(), config);
        (0..3).for_each(|_| drop(buffer.append(vec![append(0, "aa")], None)));
        assert_eq!(
            buffer.take_losses(),
            LossCounts::of(LossReason::QueueFull, lost),
            "{overflow:?}"
        );
        assert!(buffer.take_losses().is_empty());
    }
}

#[test]
fn maximum_age_is_announced_and_is_a_loss_but_the_publishers_expiry_is_not() {
    const HOUR_MS: u64 = 3_600_000;
    let dir = tempfile::tempdir().unwrap();
    let max_age = DurationOrInfinity::parse("4h").unwrap();
    let mut buffer = open(dir.path(), BufferConfig { max_age, ..BufferConfig::default() });
    let messages = vec![
        aged(Qos::AtMostOnce, 5 * HOUR_MS, None),
        aged(Qos::AtLeastOnce, 5 * HOUR_MS, Some(HOUR_MS)),
        aged(Qos::AtLeastOnce, 5 * HOUR_MS, None),
        aged(Qos::AtLeastOnce, 3 * HOUR_MS, None),
    ];
    buffer.append(messages, None);
    let items = fetch(&mut buffer, 0, 10);
    answer(&mut buffer, &items[..3], Answer::Expired);
    assert_eq!(buffer.take_losses(), LossCounts::of(LossReason::TooOld, 1));
    let end = buffer.stats().end_by_age.unwrap();
    assert_eq!((end.limit, end.after.as_secs().div_ceil(3_600)), (Ending::Age, 1));
}

#[test]
fn message_that_is_given_up_is_lost_unless_an_operator_has_withdrawn_its_topic() {
    let dir = tempfile::tempdir().unwrap();
    let mut buffer = open(dir.path(), BufferConfig::default());
    for (word, reason) in [
        (ReasonWord::AclDenied, LossReason::Refused),
        (ReasonWord::SendNarrowed, LossReason::Discarded),
    ] {
        buffer.append(vec![append(0, "a")], None);
        let items = fetch(&mut buffer, 0, 1);
        answer(&mut buffer, &items, Answer::Dropped(word.into()));
        assert_eq!(buffer.take_losses(), LossCounts::of(reason, 1));
    }
}
