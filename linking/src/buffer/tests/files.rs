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

/// A buffer whose messages "first" and "second" are only on disk, its file and that file's content.
fn uncached(dir: &Path) -> (LinkBuffer, std::path::PathBuf, Vec<u8>) {
    let (dir, large) = (dir.join("b"), "x".repeat(100_000));
    let config = BufferConfig {
        memory_max_bytes: ByteSize::from_bytes(64 << 10),
        replay_rate: ReplayRate::Infinity,
        ..BufferConfig::default()
    };
    let mut buffer = open(&dir, config);
    for name in ["first", "second"] {
        buffer.append(vec![append(HEALTHY, &format!("{name}{large}"))], None);
    }
    let file = dir.join("00000000000000000000.seg");
    let whole = std::fs::read(&file).unwrap();
    (buffer, file, whole)
}

/// Fetches one message, and checks that there is none now, but that another fetch is scheduled.
fn assert_fetch_is_repeated(buffer: &mut LinkBuffer) {
    let limits = FetchLimits { window: 1, ..FetchLimits::of(10, usize::MAX) };
    let fetched = buffer.fetch((buffer.generation, 0), limits, Instant::now());
    assert!(fetched.items.is_empty() && fetched.retry_at.is_some() && buffer.is_unreadable());
}

#[test]
fn read_error_keeps_the_messages_for_a_later_fetch() {
    let dir = tempfile::tempdir().unwrap();
    let (mut buffer, file, whole) = uncached(dir.path());
    std::fs::write(&file, []).unwrap();
    assert_fetch_is_repeated(&mut buffer);
    std::fs::write(&file, whole).unwrap();
    let sent = all(&mut buffer);
    assert_eq!(Vec::from_iter(sent.iter().map(|it| it.trim_end_matches('x'))), ["first", "second"]);
}

#[test]
fn damaged_message_is_dropped_and_does_not_stall_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let (mut buffer, file, mut whole) = uncached(dir.path());
    whole[50_000] ^= 1;
    std::fs::write(&file, whole).unwrap();
    assert_fetch_is_repeated(&mut buffer);
    let sent = all(&mut buffer);
    assert_eq!(Vec::from_iter(sent.iter().map(|it| it.trim_end_matches('x'))), ["second"]);
}
