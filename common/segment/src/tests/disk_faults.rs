//! Tests that failed writes and syncs leave the log consistent (P11, N11).

use std::{
    io,
    path::Path,
    sync::{Arc, Mutex},
};

use proptest::prelude::*;

use super::{all, open, small};
use crate::{Faults, SegmentError, SegmentLog, SegmentOptions, WriteFault};

/// Fault injector that fails the operations listed in its `Plan`.
#[derive(Default)]
struct Script(Mutex<Plan>);

#[derive(Default)]
struct Plan {
    /// Outcomes of the next writes: `None` succeeds, `Some(n)` writes n bytes and fails with
    /// ENOSPC.
    writes: Vec<Option<usize>>,
    fail_sync: bool,
    no_space_to_sync: bool,
    fail_truncate: bool,
    fail_read: bool,
}

fn no_space() -> io::Error {
    io::Error::from(io::ErrorKind::StorageFull)
}

fn eio() -> io::Error {
    io::Error::other("EIO")
}

impl Faults for Script {
    fn on_write(&self, _: &Path, bytes: usize) -> Option<WriteFault> {
        let mut plan = self.0.lock().unwrap();
        if plan.writes.is_empty() {
            return None;
        }
        match plan.writes.remove(0)? {
            0 => Some(WriteFault::Fail(no_space())),
            count => Some(WriteFault::Short(count.min(bytes - 1), no_space())),
        }
    }
    fn on_sync(&self, _: &Path) -> Option<io::Error> {
        let plan = self.0.lock().unwrap();
        plan.fail_sync.then(eio).or(plan.no_space_to_sync.then(no_space))
    }
    fn on_truncate(&self, _: &Path) -> Option<io::Error> {
        self.0.lock().unwrap().fail_truncate.then(eio)
    }
    fn on_read(&self, _: &Path) -> Option<io::Error> {
        self.0.lock().unwrap().fail_read.then(eio)
    }
}

fn faulty(dir: &Path, options: SegmentOptions) -> (SegmentLog, Arc<Script>) {
    let script = Arc::new(Script::default());
    let log = SegmentLog::open_with(dir, options, script.clone()).unwrap().0;
    (log, script)
}

#[test]
fn full_disk_fails_the_batch_and_keeps_earlier_records() {
    for written in 0..120 {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, script) = faulty(dir.path(), SegmentOptions::default());
        log.append(b"before").unwrap();
        script.0.lock().unwrap().writes = vec![Some(written)];
        let error = log.append_batch(&[[7u8; 40]; 2]).unwrap_err();
        assert!(error.is_no_space(), "{error}");
        assert_eq!(all(&log), [(0, b"before".to_vec())]);
        assert_eq!(log.append(b"after").unwrap(), 1, "the disk has space again");
        drop(log);
        let (log, report) = SegmentLog::open(dir.path(), SegmentOptions::default()).unwrap();
        assert_eq!(report.torn, None);
        assert_eq!(all(&log), [(0, b"before".to_vec()), (1, b"after".to_vec())]);
    }
}

#[test]
fn append_succeeds_if_the_disk_has_room_for_the_record_but_not_for_preallocation() {
    let dir = tempfile::tempdir().unwrap();
    let options = SegmentOptions { preallocate_bytes: 4096, ..SegmentOptions::default() };
    let (mut log, script) = faulty(dir.path(), options.clone());
    script.0.lock().unwrap().writes = vec![Some(100)];
    log.append(b"small").unwrap();
    drop(log);
    assert_eq!(all(&open(dir.path(), &options)), [(0, b"small".to_vec())]);
}

#[test]
fn full_disk_during_segment_roll_keeps_the_old_segment_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, script) = faulty(dir.path(), small());
    log.append(&[1; 200]).unwrap();
    script.0.lock().unwrap().writes = vec![Some(10)];
    assert!(log.append(&[2; 200]).unwrap_err().is_no_space());
    assert_eq!(log.append(b"x").unwrap(), 1);
    assert_eq!(log.append(&[3; 200]).unwrap(), 2);
    let before = all(&log);
    assert_eq!(all(&open(dir.path(), &small())), before);
}

#[test]
fn reset_on_a_full_disk_deletes_the_files_and_appends_resume_with_space() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, script) = faulty(dir.path(), small());
    (0..3).for_each(|_| drop(log.append(&[1; 200])));
    script.0.lock().unwrap().writes = vec![Some(0); 4];
    log.reset(50).unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    assert!(log.append(b"refused").unwrap_err().is_no_space());
    log.reset(100).unwrap();
    log.truncate_from(100).unwrap();
    log.purge_before(100).unwrap();
    log.sync().unwrap();
    assert!(log.close().unwrap_err().is_no_space());
    assert_eq!(log.append(b"kept").unwrap(), 100, "the disk has space again");
    drop(log);
    assert_eq!(all(&open(dir.path(), &small())), [(100, b"kept".to_vec())]);
}

#[test]
fn failed_sync_makes_the_log_read_only() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, script) = faulty(dir.path(), small());
    log.append(b"kept?").unwrap();
    script.0.lock().unwrap().fail_sync = true;
    assert!(log.sync().is_err());
    script.0.lock().unwrap().fail_sync = false;
    let error = log.append(b"no").unwrap_err();
    assert!(matches!(error, SegmentError::Stopped { .. }), "{error}");
    assert!(log.sync().is_err(), "a retried sync must not report success");
    assert_eq!(log.read(0).unwrap(), Some(b"kept?".to_vec()));
    assert_eq!(log.synced(), 0);
}

#[test]
fn sync_without_space_refuses_appends_until_its_records_are_written_again() {
    for is_background in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, script) = faulty(dir.path(), small());
        log.append(b"kept").unwrap();
        script.0.lock().unwrap().no_space_to_sync = true;
        match is_background {
            true => log.unsynced.sync(),
            false => assert!(log.sync().unwrap_err().is_no_space()),
        }
        assert!(log.append(b"refused").unwrap_err().is_no_space());
        *script.0.lock().unwrap() = Plan { writes: vec![Some(0)], ..Plan::default() };
        assert!(log.sync().unwrap_err().is_no_space(), "a sync alone would not store the record");
        log.unsynced.sync();
        script.0.lock().unwrap().no_space_to_sync = true;
        assert_eq!(log.append(b"after").unwrap(), 1, "the background sync has written the record");
        script.0.lock().unwrap().no_space_to_sync = false;
        drop(log);
        assert_eq!(
            all(&open(dir.path(), &small())),
            [(0, b"kept".to_vec()), (1, b"after".to_vec())]
        );
    }
}

#[test]
fn log_stops_if_the_records_of_a_sync_without_space_are_gone() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, script) = faulty(dir.path(), small());
    log.append(b"dropped by the kernel").unwrap();
    script.0.lock().unwrap().no_space_to_sync = true;
    assert!(log.sync().is_err());
    script.0.lock().unwrap().no_space_to_sync = false;
    let file = &super::segment_files(dir.path())[0];
    std::fs::write(file, vec![0; std::fs::read(file).unwrap().len()]).unwrap();
    assert!(log.sync().unwrap_err().is_damage());
    assert!(matches!(log.append(b"no").unwrap_err(), SegmentError::Stopped { .. }));
}

#[test]
fn failed_background_sync_makes_the_log_read_only_and_an_idle_log_is_not_synced() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, script) = faulty(dir.path(), small());
    log.append(b"synced").unwrap();
    log.unsynced.sync();
    script.0.lock().unwrap().fail_sync = true;
    log.unsynced.sync();
    log.append(b"kept?").unwrap();
    log.unsynced.sync();
    script.0.lock().unwrap().fail_sync = false;
    assert!(matches!(log.append(b"no").unwrap_err(), SegmentError::Stopped { .. }));
    assert!(log.sync().is_err(), "a retried sync must not report success");
}

#[test]
fn log_stops_if_a_failed_write_cannot_be_undone_and_recovers_when_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, script) = faulty(dir.path(), small());
    log.append(b"before").unwrap();
    log.sync().unwrap();
    *script.0.lock().unwrap() =
        Plan { writes: vec![Some(9)], fail_truncate: true, ..Plan::default() };
    assert!(log.append(b"torn").is_err());
    *script.0.lock().unwrap() = Plan::default();
    assert!(matches!(log.append(b"x").unwrap_err(), SegmentError::Stopped { .. }));
    drop(log);
    let (log, report) = SegmentLog::open(dir.path(), small()).unwrap();
    assert_eq!(report.torn.unwrap().bytes, 9);
    assert_eq!(all(&log), [(0, b"before".to_vec())]);
}

#[test]
fn append_to_a_deleted_file_fails() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("log");
    let mut log = open(&dir, &small());
    log.append(b"kept").unwrap();
    std::fs::remove_dir_all(&dir).unwrap();
    assert!(matches!(log.append(b"lost").unwrap_err(), SegmentError::Io { action: "write", .. }));
    assert_eq!(log.next(), 1);
}

#[test]
fn read_error_is_returned_and_does_not_stop_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, script) = faulty(dir.path(), small());
    log.append(b"a").unwrap();
    script.0.lock().unwrap().fail_read = true;
    assert!(matches!(log.read(0).unwrap_err(), SegmentError::Io { action: "read", .. }));
    assert!(log.iter_from(0).next().unwrap().is_err());
    script.0.lock().unwrap().fail_read = false;
    assert!(log.append(b"b").is_ok());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn log_holds_exactly_the_accepted_batches_despite_write_faults(
        writes in proptest::collection::vec(
            prop_oneof![2 => Just(None), 1 => (0usize..200).prop_map(Some)], 0..30),
        batches in proptest::collection::vec(
            proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..90), 1..4), 1..20),
        preallocate_bytes in prop_oneof![Just(0u64), Just(64)],
    ) {
        let dir = tempfile::tempdir().unwrap();
        let options = SegmentOptions { preallocate_bytes, ..small() };
        let (mut log, script) = faulty(dir.path(), options.clone());
        script.0.lock().unwrap().writes = writes;
        let mut accepted = Vec::new();
        for batch in batches {
            if log.append_batch(&batch).is_ok() {
                accepted.extend(batch);
            }
        }
        let expected: Vec<_> = (0..).zip(accepted).collect();
        prop_assert_eq!(all(&log), expected.clone());
        drop(log);
        let (log, report) = SegmentLog::open(dir.path(), options).unwrap();
        prop_assert_eq!(report.torn, None);
        prop_assert_eq!(all(&log), expected);
    }
}
