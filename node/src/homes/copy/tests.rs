//! The rules of docs/dev/session-replication.md for a single copy, on real files.

use std::ops::Range;

use tempfile::TempDir;

use super::*;

const NODE: NodeId = 2;

/// Opens the copy in `dir`, as a node does when it starts.
fn open(dir: &TempDir) -> JournalCopy {
    let copy = JournalCopy::new(NODE, dir.path().join("journal"));
    copy.open().unwrap();
    copy
}

/// The handshake of a primary whose `epochs` each began at the given record.
fn hello(epochs: &[(u64, u64)], records: Range<u64>) -> Hello {
    let history = epochs
        .iter()
        .fold(History::default(), |history, &(epoch, start)| history.begin(epoch, start).unwrap());
    Hello { home: 1, history, records, fsync: false }
}

fn append(copy: &JournalCopy, stream: u64, records: Range<u64>) -> anyhow::Result<u64> {
    let (from, records) = (records.start, records.map(|_| &b"record"[..]).collect());
    copy.append(stream, &Append { from, keep: 0, records }, false)
}

/// Returns a copy that has ten records of epoch 1, and the stream that wrote them.
fn following(dir: &TempDir) -> (JournalCopy, u64) {
    let copy = open(dir);
    let (stream, _) = copy.follow(&hello(&[(1, 0)], 0..10), true).unwrap();
    append(&copy, stream, 0..10).unwrap();
    (copy, stream)
}

fn position(copy: &JournalCopy) -> (u64, u64) {
    let Position { epoch, next } = copy.status().position;
    (epoch, next)
}

#[test]
fn reopened_copy_has_its_position_and_a_new_run() {
    let dir = TempDir::new().unwrap();
    let before = following(&dir).0.status();
    let copy = JournalCopy::new(NODE, dir.path().join("journal"));
    assert_eq!(copy.known_status(), None);
    copy.open().unwrap();
    let after = copy.known_status().unwrap();
    assert_eq!((position(&copy), after.active_in), ((1, 10), 0));
    assert_ne!(after.copy.run, before.copy.run);
}

#[test]
fn new_primary_truncates_the_records_that_it_lacks_and_ends_the_old_stream() {
    let dir = TempDir::new().unwrap();
    let (copy, old) = following(&dir);
    let (new, next) = copy.follow(&hello(&[(1, 0), (2, 8)], 0..9), true).unwrap();
    assert_eq!(next, 8);
    assert!(append(&copy, old, 8..9).is_err());
    copy.unfollow(old);
    assert_eq!(copy.status().active_in, 2);
    assert_eq!(append(&copy, new, 8..9).unwrap(), 9);
    drop(copy);
    assert_eq!(position(&open(&dir)), (2, 9));
}

#[test]
fn deposed_primary_is_refused_also_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let (copy, _) = following(&dir);
    copy.follow(&hello(&[(1, 0), (2, 10)], 0..10), true).unwrap();
    drop(copy);
    let copy = open(&dir);
    assert!(copy.follow(&hello(&[(1, 0)], 0..20), true).is_err());
    assert!(copy.begin(2, copy.status().copy).is_err());
}

#[test]
fn late_handshake_and_a_gap_leave_the_current_stream_intact() {
    let dir = TempDir::new().unwrap();
    let (copy, stream) = following(&dir);
    assert!(copy.follow(&hello(&[(1, 0)], 0..7), true).is_err());
    assert!(append(&copy, stream, 11..12).is_err());
    assert_eq!(append(&copy, stream, 10..11).unwrap(), 11);
}

#[test]
fn refilled_copy_is_partial_until_it_has_caught_up_even_across_a_restart() {
    let dir = TempDir::new().unwrap();
    let (copy, _) = following(&dir);
    let ahead = hello(&[(1, 0)], 50..60);
    let (stream, next) = copy.follow(&ahead, true).unwrap();
    assert_eq!(next, 50);
    append(&copy, stream, 50..55).unwrap();
    drop(copy);
    let copy = open(&dir);
    assert!(copy.is_partial());
    let (stream, next) = copy.follow(&ahead, true).unwrap();
    append(&copy, stream, next..59).unwrap();
    assert!(copy.is_partial());
    append(&copy, stream, 59..60).unwrap();
    assert!(!copy.is_partial());
}

#[test]
fn copy_that_may_not_be_discarded_follows_only_after_it_is_set_aside() {
    let dir = TempDir::new().unwrap();
    let (copy, stream) = following(&dir);
    let (adopter, aside) = (hello(&[(2, 0)], 0..0), dir.path().join("aside"));
    assert!(copy.follow(&adopter, false).is_err());
    copy.unfollow(stream);
    copy.set_aside(&aside).unwrap();
    assert_eq!(copy.follow(&adopter, false).unwrap().1, 0);
    assert_eq!(HomeJournal::open_files(&aside).unwrap().next(), 10);
}

#[test]
fn copy_accepts_no_records_while_its_node_is_the_primary() {
    let dir = TempDir::new().unwrap();
    let (copy, stream) = following(&dir);
    let (journal, history) = copy.begin(2, copy.status().copy).unwrap();
    assert_eq!(history, hello(&[(1, 0), (2, 10)], 0..10).history);
    let successor = hello(&[(1, 0), (3, 10)], 0..10);
    assert!(append(&copy, stream, 10..11).is_err());
    assert!(copy.follow(&successor, true).is_err());
    assert_eq!(copy.handshake_epoch(), 3, "the refused handshake must depose this primary");
    copy.end(&journal);
    assert_eq!(copy.follow(&successor, true).unwrap().1, 10);
}

#[test]
fn copy_is_deleted_only_when_idle_and_its_old_run_cannot_become_the_primary() {
    let dir = TempDir::new().unwrap();
    let (copy, stream) = following(&dir);
    let run = copy.status().copy;
    copy.delete();
    assert_eq!(position(&copy), (1, 10));
    copy.unfollow(stream);
    copy.delete();
    assert!(!copy.dir.exists());
    assert!(copy.begin(2, run).is_err());
}

#[test]
fn damaged_copy_is_rebuilt_from_its_primary() {
    let dir = TempDir::new().unwrap();
    following(&dir).0.close();
    let copy = JournalCopy::new(NODE, dir.path().join("journal"));
    let file = copy.dir.join(format!("{:020}.seg", 0));
    let mut bytes = std::fs::read(&file).unwrap();
    let record = bytes.windows(6).position(|bytes| bytes == b"record").unwrap();
    bytes[record] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    assert!(copy.open().is_err());
    assert_eq!(copy.follow(&hello(&[(1, 0)], 0..10), true).unwrap().1, 0);
    assert!(copy.is_partial());
}
