mod browse;
mod eviction;
mod files;
mod losses;
mod outdated;
mod surplus;
mod tail;

use std::time::Duration;

use super::*;
use spanmq_clock::wall_ms;
use spanmq_link_protocol::config::{ByteSize, Overflow, ReplayRate};
use spanmq_link_protocol::forward::Item;
use spanmq_link_protocol::message::Qos;
use spanmq_link_protocol::send::Answer;
use spanmq_queue::{Outcome, REJECTED};

/// Per-message overhead in the buffer, in addition to the payload.
const HEADER_BYTES: u64 = 18;

fn append(lane: u64, text: &str) -> Append {
    with_qos(Qos::AtLeastOnce, lane, text)
}

fn with_qos(qos: Qos, lane: u64, text: &str) -> Append {
    until(
        Head {
            lane,
            qos,
            at_ms: wall_ms(),
            ends_ms: None,
            is_retained: false,
            logical_ms: None,
            is_traced: false,
            is_will: false,
            is_repeat: false,
        },
        text,
    )
}

fn until(head: Head, text: &str) -> Append {
    let mut one = Appends::default();
    one.add(head, None, text.len(), |out| out.extend_from_slice(text.as_bytes()));
    one.finish().remove(0)
}

pub(super) fn texts(items: &[Item]) -> Vec<String> {
    items.iter().map(|i| String::from_utf8_lossy(&i.payload).into_owned()).collect()
}

pub(super) fn fetch(buffer: &mut LinkBuffer, queue: usize, count: usize) -> Vec<Item> {
    let limits = FetchLimits::of(count, usize::MAX);
    buffer.fetch((buffer.generation, queue), limits, Instant::now()).items
}

/// Gives all `items` of the first connection the same answer.
pub(super) fn answer(buffer: &mut LinkBuffer, items: &[Item], answer: Answer) {
    let answers = items.iter().map(|item| (item.seq, answer.clone())).collect();
    buffer.settle((buffer.generation, 0), answers, Instant::now());
}

fn open(dir: &Path, config: BufferConfig) -> LinkBuffer {
    LinkBuffer::open(dir, config, 2, false).unwrap()
}

#[test]
fn messages_of_one_lane_stay_in_order_on_one_connection() {
    let dir = tempfile::tempdir().unwrap();
    let mut buffer = open(&dir.path().join("b"), BufferConfig::default());
    buffer.append(vec![append(1, "a"), append(2, "b"), append(1, "c")], None);
    assert_eq!(texts(&fetch(&mut buffer, 1, 10)), ["a", "c"]);
    assert_eq!(texts(&fetch(&mut buffer, 0, 10)), ["b"]);
}

#[test]
fn buffered_messages_not_yet_acknowledged_by_the_remote_survive_a_restart_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("b");
    let mut buffer = open(&dir, BufferConfig::default());
    let zero = with_qos(Qos::AtMostOnce, 2, "z");
    buffer.append(vec![append(2, "a"), zero, append(2, "b")], None);
    let first = fetch(&mut buffer, 0, 1);
    answer(&mut buffer, &first, Answer::Delivered);
    buffer.append(vec![append(2, "c")], None);
    drop(buffer);
    let mut buffer = open(&dir, BufferConfig::default());
    let items = fetch(&mut buffer, 0, 10);
    // "a" is sent again although it was acknowledged, because that progress was not saved to disk.
    assert_eq!(texts(&items), ["a", "b", "c"]);
    answer(&mut buffer, &items, Answer::Delivered);
    buffer.maintain();
    drop(buffer);
    let mut buffer = open(&dir, BufferConfig::default());
    assert_eq!(texts(&fetch(&mut buffer, 0, 10)), [""; 0]);
}

#[test]
fn full_buffer_drops_or_rejects_according_to_its_overflow_policy() {
    for (overflow, expected, left) in [
        (Overflow::DropOldest, Outcome::Held, vec!["bb"]),
        (Overflow::DropNewest, Outcome::NoSubscribers, vec!["aa"]),
        (Overflow::RejectQos1, Outcome::Refused(REJECTED), vec!["aa"]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let disk_max_bytes = ByteSize::from_bytes(HEADER_BYTES + 3);
        let config = BufferConfig { overflow, disk_max_bytes, ..BufferConfig::default() };
        let mut buffer = open(&dir.path().join("b"), config);
        assert_eq!(buffer.append(vec![append(0, "aa")], None).0, [Outcome::Held]);
        assert_eq!(buffer.append(vec![append(0, "bb")], None).0, [expected], "{overflow:?}");
        assert_eq!(texts(&fetch(&mut buffer, 0, 10)), left);
    }
}

#[test]
fn reassigning_lanes_to_connections_loses_no_message() {
    let dir = tempfile::tempdir().unwrap();
    let mut buffer = open(&dir.path().join("b"), BufferConfig::default());
    buffer.append((0..9).map(|lane| append(lane, &lane.to_string())).collect(), None);
    fetch(&mut buffer, 0, 2);
    buffer.rewind(3, (Protocol::Mqtt, None));
    let mut all: Vec<String> = Vec::new();
    for queue in 0..3 {
        all.extend(texts(&fetch(&mut buffer, queue, 10)));
    }
    all.sort();
    assert_eq!(all, (0..9).map(|l| l.to_string()).collect::<Vec<_>>());
}

#[test]
fn connection_from_before_a_buffer_rewind_fetches_no_messages() {
    let dir = tempfile::tempdir().unwrap();
    let mut buffer = open(&dir.path().join("b"), BufferConfig::default());
    buffer.append(vec![append(0, "a")], None);
    let old = buffer.generation;
    buffer.rewind(1, (Protocol::Mqtt, None));
    assert_eq!(buffer.fetch((old, 0), FetchLimits::of(10, usize::MAX), Instant::now()).items, []);
    assert_eq!(texts(&fetch(&mut buffer, 0, 10)), ["a"]);
}

#[test]
fn more_connections_take_over_lanes_only_when_nothing_is_in_flight() {
    let dir = tempfile::tempdir().unwrap();
    let mut buffer = open(&dir.path().join("b"), BufferConfig::default());
    buffer.append(vec![append(2, "a"), append(2, "b")], None);
    let first = fetch(&mut buffer, 0, 1);
    buffer.grow(4);
    assert!((0..4).all(|connection| fetch(&mut buffer, connection, 10).is_empty()));
    answer(&mut buffer, &first, Answer::Delivered);
    assert_eq!(texts(&fetch(&mut buffer, 2, 10)), ["b"]);
}

#[test]
fn qos_0_flood_evicts_no_qos_1_message_from_the_link_buffer() {
    let dir = tempfile::tempdir().unwrap();
    let config = BufferConfig {
        memory_max_bytes: ByteSize::from_bytes(2 * (HEADER_BYTES + 1)),
        ..BufferConfig::default()
    };
    let mut buffer = open(&dir.path().join("b"), config);
    buffer.append(vec![append(0, "a"), append(0, "b")], None);
    for _ in 0..10 {
        buffer.append(vec![with_qos(Qos::AtMostOnce, 0, "z")], None);
    }
    assert_eq!(texts(&fetch(&mut buffer, 0, 10)), ["a", "b", "z"]);
    assert_eq!(buffer.stats().dropped_queue_full, 9);
}

#[test]
fn message_evicted_in_flight_but_acked_is_not_counted_as_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let disk_max_bytes = ByteSize::from_bytes(HEADER_BYTES + 1);
    let config = BufferConfig { disk_max_bytes, ..BufferConfig::default() };
    let mut buffer = open(&dir.path().join("b"), config);
    buffer.append(vec![append(0, "a")], None);
    let first = fetch(&mut buffer, 0, 1);
    buffer.append(vec![append(0, "b")], None);
    assert_eq!(buffer.stats().dropped_queue_full, 1);
    answer(&mut buffer, &first, Answer::Delivered);
    assert_eq!(buffer.stats().dropped_queue_full, 0, "the evicted message was acknowledged");
    buffer.append(vec![append(0, "c")], None);
    assert_eq!(buffer.stats().dropped_queue_full, 1);
}

#[test]
fn messages_appended_after_switch_to_disk_mode_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("b");
    let memory = BufferConfig { mode: BufferMode::Memory, ..BufferConfig::default() };
    let mut buffer = open(&dir, memory);
    buffer.append(vec![append(0, "a")], None);
    buffer.configure(BufferConfig::default());
    buffer.append(vec![append(0, "b")], None);
    assert_eq!(texts(&fetch(&mut buffer, 0, 10)), ["a", "b"]);
    drop(buffer);
    assert_eq!(texts(&fetch(&mut open(&dir, BufferConfig::default()), 0, 10)), ["b"]);
}

#[test]
fn buffer_file_truncated_after_clean_shutdown_is_reported_as_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("b");
    let mut buffer = open(&dir, BufferConfig::default());
    buffer.append(vec![append(1, "a"), append(1, "b")], None);
    buffer.finish();
    drop(buffer);
    let file = dir.join("00000000000000000000.seg");
    let whole = std::fs::read(&file).unwrap();
    std::fs::write(&file, &whole[..whole.len() - 1]).unwrap();
    let damage = LinkBuffer::open(&dir, BufferConfig::default(), 2, false).unwrap_err();
    assert!(damage.is_damage(), "{damage}");
    std::fs::write(&file, &whole).unwrap();
    assert_eq!(texts(&fetch(&mut open(&dir, BufferConfig::default()), 1, 10)), ["a", "b"]);
}

#[test]
fn repeat_is_refused_by_a_full_buffer_instead_of_evicting_or_being_dropped() {
    for overflow in [Overflow::DropOldest, Overflow::DropNewest] {
        let dir = tempfile::tempdir().unwrap();
        let disk_max_bytes = ByteSize::from_bytes(2 * (HEADER_BYTES + 1));
        let config = BufferConfig { disk_max_bytes, overflow, ..BufferConfig::default() };
        let mut buffer = open(&dir.path().join("b"), config);
        let repeat = |text| until(Head { is_repeat: true, ..append(0, "").head }, text);
        let outcomes = [append(0, "a"), repeat("b"), repeat("c")]
            .map(|message| buffer.append(vec![message], None).0.remove(0));
        assert_eq!(outcomes, [Outcome::Held, Outcome::Held, Outcome::Refused(REJECTED)]);
        assert_eq!(texts(&fetch(&mut buffer, 0, 10)), ["a", "b"]);
    }
}

#[test]
fn message_expiry_time_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("b");
    let (config, now) = (BufferConfig::default(), wall_ms());
    let head = |ends_ms| Head {
        lane: 1,
        qos: Qos::AtLeastOnce,
        at_ms: now,
        ends_ms,
        is_retained: false,
        logical_ms: None,
        is_traced: false,
        is_will: false,
        is_repeat: false,
    };
    let mut buffer = open(&dir, config.clone());
    let hour = now + 3_600_000;
    buffer.append(vec![until(head(Some(now)), "over"), until(head(Some(hour)), "lasts")], None);
    drop(buffer);
    let mut buffer = open(&dir, config);
    let items = fetch(&mut buffer, 1, 10);
    assert_eq!(texts(&items), ["over", "lasts"]);
    let is_expired: Vec<bool> =
        items.iter().map(|item| item.expires_at.is_some_and(|at| at <= Instant::now())).collect();
    assert_eq!(is_expired, [true, false]);
}

#[test]
fn old_buffered_messages_are_sent_rate_limited_and_before_new_ones_of_their_lane() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("b");
    let head = Head {
        lane: 0,
        qos: Qos::AtLeastOnce,
        at_ms: wall_ms() - 5_000,
        ends_ms: None,
        is_retained: false,
        logical_ms: None,
        is_traced: false,
        is_will: false,
        is_repeat: false,
    };
    open(&dir, BufferConfig::default()).append(vec![until(head, "late"); 2_000], None);
    let mut buffer = open(&dir, BufferConfig::default());
    buffer.append(vec![append(0, "new"), append(1, "other lane")], None);
    let mut fetched = |now| {
        let fetch = || {
            let limits = FetchLimits::of(100, usize::MAX);
            Some(buffer.fetch((buffer.generation, 0), limits, now).items)
                .filter(|some| !some.is_empty())
        };
        std::iter::from_fn(fetch).flat_map(|items| texts(&items)).collect::<Vec<_>>()
    };
    let now = Instant::now();
    assert_eq!(fetched(now), ["late"; 500]);
    assert_eq!(fetched(now), [""; 0]);
    assert_eq!(fetched(now + Duration::from_secs(1)), ["late"; 500]);
    buffer.configure(BufferConfig { replay_rate: ReplayRate::Infinity, ..BufferConfig::default() });
    let rest = fetch(&mut buffer, 0, 10_000);
    assert_eq!((rest.len(), texts(&rest).pop().as_deref()), (1_001, Some("new")));
    assert_eq!(texts(&fetch(&mut buffer, 1, 10)), ["other lane"]);
}

#[test]
fn expired_messages_do_not_count_against_the_rate_limit_for_draining_the_buffer() {
    let dir = tempfile::tempdir().unwrap();
    let mut buffer = open(&dir.path().join("b"), BufferConfig::default());
    let at_ms = wall_ms() - 5_000;
    let old = Head {
        lane: 0,
        qos: Qos::AtLeastOnce,
        at_ms,
        ends_ms: Some(at_ms + 1_000),
        is_retained: false,
        logical_ms: None,
        is_traced: false,
        is_will: false,
        is_repeat: false,
    };
    buffer.append(vec![until(old, "old"); 5_000], None);
    buffer.append(vec![append(0, "new")], None);
    // One fetch returns everything, because expired messages do not count against `replay_rate`.
    let items = fetch(&mut buffer, 0, 10_000);
    assert_eq!((items.len(), texts(&items).pop().as_deref()), (5_001, Some("new")));
}
