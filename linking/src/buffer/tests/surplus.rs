//! A buffer without a configured size shares its node's room.

use spanmq_queue::room::Owner;
use spanmq_segment::DiskSpace;

use super::*;

const MB: u64 = 1 << 20;

/// Appends messages of 1 MB, and returns the number of those that the buffer then holds.
fn add(buffer: &mut LinkBuffer, count: usize) -> u64 {
    let text = "x".repeat((MB - HEADER_BYTES) as usize);
    (0..count).for_each(|_| drop(buffer.append(vec![append(0, &text)], None)));
    buffer.stats().messages
}

/// Gives the node this much memory for surplus, and lets the buffer follow the verdict.
fn settle(buffer: &mut LinkBuffer, megabytes: u64) {
    let space = DiskSpace::default();
    space.ledger().measure_memory(0, 1 << 40, 4 * megabytes * MB);
    let (verdicts, outlook) = space.settle(Owner::Link("a".into()), buffer.report(1));
    buffer.follow(verdicts[0], outlook, 1);
}

#[test]
fn buffer_grows_to_the_end_of_the_room_and_then_follows_its_policy() {
    for (overflow, left) in [(Overflow::DropOldest, [66, 64]), (Overflow::RejectQos1, [70, 70])] {
        let dir = tempfile::tempdir().unwrap();
        let config = BufferConfig { mode: BufferMode::Memory, overflow, ..BufferConfig::default() };
        let buffer = &mut open(dir.path(), config);
        assert_eq!(add(buffer, 65), 65);
        settle(buffer, 6);
        assert_eq!(add(buffer, 8), 70);
        for (megabytes, left) in [2, 0].into_iter().zip(left) {
            settle(buffer, megabytes);
            assert_eq!([add(buffer, 0), add(buffer, 2)], [left; 2], "{overflow:?}");
        }
    }
}

#[test]
fn configured_size_is_never_surplus() {
    let dir = tempfile::tempdir().unwrap();
    let memory_max_bytes = ByteSize::from_bytes(66 * MB);
    let config =
        BufferConfig { mode: BufferMode::Memory, memory_max_bytes, ..BufferConfig::default() };
    let buffer = &mut open(dir.path(), config);
    settle(buffer, 0);
    assert_eq!(add(buffer, 68), 66);
}
