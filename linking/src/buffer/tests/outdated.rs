use spanmq_state::Stamp;

use super::*;

/// A buffer whose remote has acknowledged the outdated retained values `1` and `2` of one topic, and a
/// plain message behind them.
fn delivered(dir: &Path) -> LinkBuffer {
    let (mut buffer, now) = (open(dir, BufferConfig::default()), Instant::now());
    let retained = |text| until(Head { is_retained: true, ..append(2, "").head }, text);
    buffer.append(vec![retained("1"), retained("2"), append(2, "plain")], None);
    let items = fetch(&mut buffer, 0, 10);
    for (at_ms, item) in (1..).zip(&items[..2]) {
        let (topic, stamp) = ("t".into(), Stamp::new(at_ms, None, "c", &item.payload));
        let value = SentValue { topic, stamp, sent_ms: 10, is_outdated: true, rival: None };
        buffer.sent_values.sent(now, item.seq, 0, value);
    }
    answer(&mut buffer, &items, Answer::Delivered);
    buffer.maintain();
    assert_eq!(buffer.stats().messages, 0);
    buffer
}

fn sent_after_crash(buffer: LinkBuffer, dir: &Path) -> Vec<String> {
    drop(buffer);
    texts(&fetch(&mut open(dir, BufferConfig::default()), 0, 10))
}

#[test]
fn last_outdated_value_of_a_topic_is_sent_again_after_a_crash_before_its_repeat() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("b");
    let mut buffer = delivered(&dir);
    let first = open(&dir.with_file_name("empty"), BufferConfig::default()).progress(None, false);
    let done = |it: BufferProgress| serde_json::to_value(it).unwrap()["done"].as_u64().unwrap();
    assert_eq!(done(buffer.progress(None, false)), done(first) + 1, "its copies stay too");
    assert_eq!(sent_after_crash(buffer, &dir), ["2"]);
}

#[test]
fn outdated_value_is_settled_once_its_repeat_is_buffered() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("b");
    let mut buffer = delivered(&dir);
    let (topic, landed) = buffer.due_values(Instant::now() + Duration::from_secs(1)).remove(0);
    assert!(buffer.sent_values.forget(&topic, &landed));
    buffer.maintain();
    assert_eq!(sent_after_crash(buffer, &dir), [""; 0]);
}

#[test]
fn outdated_value_does_not_pin_its_file_for_long() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("b");
    let mut buffer = delivered(&dir);
    let later = Instant::now() + Duration::from_secs(10);
    buffer.logs_mut().for_each(|log| log.settle_outdated(later, |_| true));
    buffer.maintain();
    assert_eq!(sent_after_crash(buffer, &dir), [""; 0]);
}
