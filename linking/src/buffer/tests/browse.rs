//! Listing the messages of a buffer without taking them.

use spanmq_link_protocol::config::{ParseContext, parse_create};

use super::*;

/// A window of 32 messages.
fn small(mode: BufferMode) -> BufferConfig {
    let memory_max_bytes = ByteSize::from_bytes(64 << 10);
    let replay_rate = ReplayRate::Infinity;
    BufferConfig { mode, memory_max_bytes, replay_rate, ..BufferConfig::default() }
}

/// Appends these numbers, in runs of three at QoS 0 and of four at QoS 1.
fn add(buffer: &mut LinkBuffer, numbers: std::ops::Range<usize>) {
    for number in numbers {
        let qos = if number % 7 < 3 { Qos::AtMostOnce } else { Qos::AtLeastOnce };
        buffer.append(vec![with_qos(qos, 0, &number.to_string())], None);
    }
}

fn number(text: &[u8]) -> usize {
    std::str::from_utf8(text).unwrap().parse().unwrap()
}

fn page(buffer: &LinkBuffer, after: &mut Bookmarks, limit: usize) -> Vec<usize> {
    let entries = Vec::from_iter(buffer.list(after, limit).take(limit));
    after.extend(entries.iter().map(|it| (it.log.to_string(), it.bookmark)));
    entries.iter().map(|it| number(it.encoded.as_ref().unwrap())).collect()
}

fn all_pages(buffer: &LinkBuffer, limit: usize) -> Vec<usize> {
    let mut after = Bookmarks::new();
    let pages = (0..1_000).map(|_| page(buffer, &mut after, limit));
    pages.take_while(|it| !it.is_empty()).flatten().collect()
}

fn send(buffer: &mut LinkBuffer, count: usize) -> Vec<usize> {
    let mut sent = Vec::new();
    for _ in 0..10 * count {
        if sent.len() < count {
            let items = fetch(buffer, 0, 1);
            answer(buffer, &items, Answer::Delivered);
            sent.extend(items.iter().map(|it| number(&it.payload)));
        }
    }
    sent
}

#[test]
fn pages_cover_window_and_tail_in_order_and_take_nothing() {
    let (dir, all) = (tempfile::tempdir().unwrap(), Vec::from_iter(0..200));
    let mut buffer = open(dir.path(), small(BufferMode::Disk));
    add(&mut buffer, 0..200);
    assert!(buffer.logs().all(Log::has_tail));
    assert_eq!(buffer.list(&Bookmarks::new(), 1).messages, 200);
    [1, 2, 33, 500].into_iter().for_each(|limit| assert_eq!(all_pages(&buffer, limit), all));
    buffer.finish();
    let mut buffer = open(dir.path(), small(BufferMode::Disk));
    assert_eq!(all_pages(&buffer, 2), all);
    assert_eq!(send(&mut buffer, 200), all);
}

#[test]
fn bookmark_keeps_its_place_while_the_buffer_drains_and_grows() {
    for mode in [BufferMode::Disk, BufferMode::Memory] {
        let (dir, mut after) = (tempfile::tempdir().unwrap(), Bookmarks::new());
        let mut buffer = open(dir.path(), small(mode));
        add(&mut buffer, 0..120);
        // Message 99 is the second of a run at QoS 0. On disk, it moves from the tail to the window.
        assert_eq!(page(&buffer, &mut after, 100), Vec::from_iter(0..100));
        assert_eq!(send(&mut buffer, 98), Vec::from_iter(0..98));
        assert_eq!(page(&buffer, &mut after, 3), [100, 101, 102]);
        send(&mut buffer, 20);
        add(&mut buffer, 120..123);
        assert_eq!(page(&buffer, &mut after, 100), Vec::from_iter(118..123));
    }
}

#[test]
fn listing_has_only_the_wanted_messages_and_tells_which_are_in_flight() {
    let dir = tempfile::tempdir().unwrap();
    let mut buffer = open(dir.path(), small(BufferMode::Disk));
    add(&mut buffer, 3..200);
    assert_eq!(fetch(&mut buffer, 0, 1).len(), 1);
    let listed = buffer.list(&Bookmarks::new(), 3).map(|it| it.is_in_flight);
    assert_eq!(Vec::from_iter(listed), [true, false, false]);
}

#[test]
fn pages_merge_classes_by_age_and_show_only_the_latest_values() {
    let (dir, now_ms) = (tempfile::tempdir().unwrap(), wall_ms());
    let link = serde_json::json!({ "name": "hub", "server": "hub", "topics": ["t"],
        "classes": [{ "name": "state", "topics": ["s"], "latest": true }] });
    let link = parse_create(&link, ParseContext { local_cluster: "site" }).unwrap();
    let state = link.class_of("s").cloned();
    let mut buffer = open(&dir.path().join("buffer"), link.buffer);
    // Message 5 replaces message 3, which has the same lane.
    for (number, lane) in [(0, 0), (1, 1), (2, 0), (3, 3), (4, 0), (5, 3), (6, 0)] {
        let head = Head { at_ms: now_ms - 100 + number, ..append(lane, "").head };
        let class = state.clone().filter(|_| lane > 0);
        buffer.append(vec![Append { class, ..until(head, &number.to_string()) }], None);
    }
    [1, 10].into_iter().for_each(|limit| assert_eq!(all_pages(&buffer, limit), [0, 1, 2, 4, 5, 6]));
    let classes = buffer.list(&Bookmarks::new(), 2).take(2).map(|it| it.class.unwrap().to_string());
    assert_eq!(Vec::from_iter(classes), ["default", "state"]);
}
