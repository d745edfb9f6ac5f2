//! The files of a buffer hold only what still waits.

use spanmq_link_protocol::reason::ReasonWord;

use super::*;

const STUCK: u64 = 0;
const HEALTHY: u64 = 2;

fn bytes_in(dir: &Path) -> u64 {
    std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum()
}

/// Sends what the first connection has. The remote cannot take the messages that begin with "stuck".
fn send(buffer: &mut LinkBuffer) {
    loop {
        let items = fetch(buffer, 0, 1);
        let Some(first) = items.first() else { return };
        let later = Answer::Unavailable(ReasonWord::QuotaExceeded.into(), None);
        let is_stuck = first.payload.starts_with(b"stuck");
        answer(buffer, &items, if is_stuck { later } else { Answer::Delivered });
    }
}

fn all(buffer: &mut LinkBuffer) -> Vec<String> {
    let batches =
        std::iter::repeat_with(|| fetch(buffer, 0, 1_000)).take_while(|it| !it.is_empty());
    batches.flat_map(|items| texts(&items)).collect()
}

#[test]
fn stuck_messages_pin_no_files_and_keep_their_order_through_restarts() {
    let (dir, large) = (tempfile::tempdir().unwrap(), "x".repeat(100_000));
    let dir = dir.path().join("b");
    let config = BufferConfig {
        disk_max_bytes: ByteSize::from_bytes(8 << 20),
        replay_rate: ReplayRate::Infinity,
        ..BufferConfig::default()
    };
    let (mut buffer, mut stuck) = (open(&dir, config.clone()), Vec::new());
    for round in 0..600 {
        // Together these exceed what one compaction moves.
        stuck.push(format!("stuck {round} {}", &large[..9_000]));
        buffer.append(vec![append(STUCK, &stuck[round]), append(HEALTHY, &large)], None);
        send(&mut buffer);
        assert!(bytes_in(&dir) < 24 << 20, "round {round}: {}", bytes_in(&dir));
        if round % 170 == 169 {
            buffer.finish();
            buffer = open(&dir, config.clone());
        }
    }
    buffer.finish();
    assert!(all(&mut open(&dir, config)) == stuck);
}

#[test]
fn drained_backlog_frees_its_files_although_its_first_message_is_stuck() {
    let (dir, large) = (tempfile::tempdir().unwrap(), "x".repeat(100_000));
    let dir = dir.path().join("b");
    let mut buffer =
        open(&dir, BufferConfig { replay_rate: ReplayRate::Infinity, ..Default::default() });
    buffer.set_share(Share { file_bytes: 1 << 20, ..Share::UNLIMITED });
    buffer.append(vec![append(STUCK, "stuck")], None);
    (0..200).for_each(|_| drop(buffer.append(vec![append(HEALTHY, &large)], None)));
    send(&mut buffer);
    let mut copies = Vec::new();
    buffer.reclaim(Some(&mut copies));
    assert!(bytes_in(&dir) < 2 << 20, "{}", bytes_in(&dir));
    // The mirrors keep the old copy until they have the new one.
    let done = |buffer: &mut LinkBuffer| buffer.classes[0].logs[0].report().0;
    assert_eq!((copies.len(), done(&mut buffer)), (1, 0));
    let end = copies.remove(0).end;
    assert_eq!(done(&mut buffer), end - 1);
}

#[test]
fn clean_stop_keeps_qos_0_in_order_and_a_later_crash_does_not_repeat_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("b");
    let mut buffer = open(&dir, BufferConfig::default());
    let zero = |text| with_qos(Qos::AtMostOnce, 0, text);
    let messages =
        vec![zero("sent"), zero("a"), append(0, "b"), zero("c"), zero("d"), append(0, "e")];
    buffer.append(messages, None);
    fetch(&mut buffer, 0, 1);
    for _ in 0..2 {
        buffer.finish();
        buffer = open(&dir, BufferConfig::default());
    }
    assert_eq!(all(&mut buffer), ["a", "b", "c", "d", "e"]);
    assert_eq!(all(&mut open(&dir, BufferConfig::default())), ["b", "e"]);
}
