use super::*;

const MB: u64 = 1 << 20;

/// A disk of 1,000 MB, and its free bytes.
fn disk(reserve: Option<u64>, free: u64) -> (DiskSpace, Arc<AtomicU64>) {
    let free = Arc::new(AtomicU64::new(free));
    let read = free.clone();
    let probe = move || Some(DiskUsage { capacity: 1_000 * MB, free: read.load(Relaxed) });
    (DiskSpace::new(reserve, probe), free)
}

#[test]
fn automatic_reserve_follows_the_capacity() {
    let reserve = |mb| DiskUsage { capacity: mb * MB, free: 0 }.automatic_reserve() / MB;
    assert_eq!([40, 1_000, 10_000, 1_000_000].map(reserve), [10, 64, 200, 1_024]);
}

#[test]
fn disk_that_is_low_at_the_start_is_closed_until_a_margin_is_free() {
    let (space, free) = disk(None, 63 * MB);
    assert!(space.is_closed());
    let steps = [(31, Room::Critical), (71, Room::Low), (72, Room::Tight), (65, Room::Tight)];
    for (mb, room) in steps.into_iter().chain([(128, Room::Ample)]) {
        free.store(mb * MB, Relaxed);
        space.measure();
        assert_eq!((space.room(), space.is_closed()), (room, room >= Room::Low), "{mb}");
    }
}

#[test]
fn writes_trigger_a_measurement() {
    let (space, free) = disk(None, 65 * MB);
    free.store(63 * MB, Relaxed);
    space.wrote(MB);
    assert!(!space.is_closed());
    space.wrote(MB);
    assert!(space.is_closed());
}

#[test]
fn owed_bytes_and_the_next_snapshot_close_the_disk_early() {
    let (space, _) = disk(Some(10 * MB), 100 * MB);
    space.owe(91 << 20);
    assert_eq!((space.is_closed(), space.room()), (true, Room::Ample));
    space.owe(-(91 << 20));
    assert!(!space.is_closed());
    space.set_snapshot_bytes(91 * MB);
    space.measure();
    assert_eq!(space.room(), Room::Low);
}

#[test]
fn links_stop_first_then_the_largest_queues_and_then_all_messages() {
    let state = |free| {
        let space = disk(Some(36 * MB), free * MB).0;
        (space.room_for_links() / MB, space.queue_bytes_max(), space.left_for(Writer::Passing) == 0)
    };
    assert_eq!([80, 72, 54].map(state), [8, 0, 0].map(|links| (links, u64::MAX, false)));
    assert_eq!([45, 36, 33].map(state), [2 * MB, 4_096, 4_096].map(|queue| (0, queue, false)));
    assert_eq!(disk(Some(36 * MB), 33 * MB).0.left_for(Writer::LinkBuffer), 0);
    assert_eq!([28, 27].map(state), [(0, 0, false), (0, 0, true)]);
}

#[test]
fn large_journals_get_more_space_for_their_cleaning() {
    let (space, _) = disk(Some(10 * MB), 50 * MB);
    assert_eq!((space.room_for_links(), space.is_scarce()), (30 * MB, false));
    space.queue(656 << 20);
    assert_eq!((space.room_for_links(), space.is_scarce()), (0, true));
}

#[test]
fn disk_without_a_reserve_never_closes() {
    let (space, _) = disk(Some(0), 0);
    space.owe(1 << 40);
    assert_eq!((space.is_scarce(), space.room()), (false, Room::Ample));
}

#[test]
fn sessions_stop_before_the_share_of_the_links() {
    let (space, _) = disk(Some(36 * MB), 70 * MB);
    assert_eq!((space.is_scarce(), space.queue_bytes_max()), (false, u64::MAX));
    space.keep_for_links(34 * MB);
    assert_eq!((space.is_scarce(), space.queue_bytes_max()), (true, 4_096));
    assert_eq!((space.is_closed(), space.room_above_reserve()), (false, 34 * MB));
}

#[test]
fn copy_counts_by_its_live_data_while_its_primary_reports() {
    let (space, _) = disk(Some(40 * MB), 500 * MB);
    let mut copy = MirroredJournal::new(&space, 2, 500 * MB);
    let used = spanmq_queue::room::JournalUse { live_bytes: 400 * MB, backlogs: Vec::new() };
    assert_eq!(copy.report(&used).left, 100 * MB);
    drop(copy);
    assert_eq!(space.outlook().disk.used, 0);
}

#[test]
fn room_is_half_of_the_disk_unless_other_files_need_it() {
    let (space, free) = disk(Some(40 * MB), 1_000 * MB);
    assert_eq!(space.outlook().disk.room, 500 * MB);
    for (journals, others, room) in [(400, 0, 500), (400, 310, 400), (100, 310, 400)] {
        free.store((1_000 - journals - others) * MB, Relaxed);
        space.occupy(signed(journals * MB));
        space.measure();
        assert_eq!(space.outlook().disk.room, room * MB);
        space.occupy(-signed(journals * MB));
    }
}
