use proptest::prelude::*;

use super::Yields::{Never, Oldest, Whole};
use super::*;

const BASE: u64 = 1_000;

fn taken(bytes: u64) -> Taken {
    Taken { bytes, surplus: bytes.saturating_sub(BASE) }
}

fn stored((bytes, yields): (u64, Yields)) -> Backlog {
    Backlog { taken: PerTier { disk: taken(bytes), ..PerTier::default() }, yields }
}

fn unstored((bytes, yields): (u64, Yields)) -> Backlog {
    Backlog { taken: PerTier { memory: taken(bytes), ..PerTier::default() }, yields }
}

const fn disk(journal_bytes: u64, bytes_max: u64) -> DiskFacts {
    DiskFacts { journal_bytes, available_bytes: i64::MAX, bytes_max }
}

fn report(backlogs: impl IntoIterator<Item = Backlog>) -> (Owner, Report) {
    (Owner::Worker(0), Report { backlogs: Vec::from_iter(backlogs), ..Report::default() })
}

/// Whether each backlog is held, and its cut, on a disk with this much room.
fn verdicts<const N: usize>(room: u64, backlogs: [(u64, Yields); N]) -> Vec<(bool, u64)> {
    let facts = disk(backlogs.iter().map(|it| it.0).sum(), room);
    let (verdicts, _) = Ledger::default().settle(report(backlogs.map(stored)), facts);
    verdicts.iter().map(|it| (it.is_held, it.cut.disk)).collect()
}

#[test]
fn largest_backlogs_are_cut_to_one_size_but_not_below_their_base() {
    let backlogs = [(9_000, Oldest), (5_000, Oldest), (500, Oldest)];
    assert_eq!(verdicts(20_000, backlogs), [(false, 0); 3]);
    assert_eq!(verdicts(14_500, backlogs), [(true, 0), (false, 0), (false, 0)]);
    assert_eq!(verdicts(12_500, backlogs), [(true, 2_000), (false, 0), (false, 0)]);
    assert_eq!(verdicts(8_500, backlogs), [(true, 5_000), (true, 1_000), (false, 0)]);
    assert_eq!(verdicts(0, backlogs), [(true, 8_000), (true, 4_000), (true, 0)]);
}

#[test]
fn backlog_that_keeps_its_messages_stops_before_it_costs_another_any() {
    assert_eq!(verdicts(12_100, [(9_000, Never), (3_000, Oldest)]), [(true, 0), (false, 0)]);
    assert_eq!(verdicts(11_500, [(3_000, Never), (9_000, Oldest)]), [(false, 0), (true, 500)]);
    assert_eq!(verdicts(11_500, [(3_000, Never), (9_000, Never)]), [(true, 0); 2]);
}

#[test]
fn only_the_largest_clean_queue_ends() {
    let mut ledger = Ledger::default();
    ledger.measure_memory(0, 40_000, 40_000);
    let backlogs = [(4_000, Whole), (6_000, Whole), (4_000, Oldest)].map(unstored);
    let (verdicts, _) = ledger.settle(report(backlogs), disk(0, 1 << 30));
    assert_eq!(Vec::from_iter(verdicts.iter().map(|it| it.cut.memory)), [0, 5_000, 0]);
}

const MB: u64 = 1_000_000;

/// Reports the clean queues of a worker, and returns the sizes of those that end.
fn ended(ledger: &mut Ledger, worker: u16, sizes: &[u64]) -> Vec<u64> {
    let below_base = |bytes: &u64| {
        let memory = Taken { bytes: *bytes, surplus: 0 };
        Backlog { taken: PerTier { memory, ..PerTier::default() }, yields: Whole }
    };
    let (_, report) = report(sizes.iter().map(below_base));
    let (verdicts, _) = ledger.settle((Owner::Worker(worker), report), disk(0, 1 << 30));
    verdicts.iter().map(|it| it.cut.memory).filter(|it| *it > 0).collect()
}

#[test]
fn clean_queues_below_their_base_size_end_largest_first_and_only_instead_of_a_refusal() {
    let at = |used: u64| {
        let mut ledger = Ledger::default();
        let workers: [(u16, &[u64]); 2] = [(0, &[MB, 6 * MB, 6 * MB]), (1, &[7 * MB])];
        let settle = |ledger: &mut Ledger| workers.map(|(id, sizes)| ended(ledger, id, sizes));
        settle(&mut ledger);
        assert_eq!(ledger.measure_memory(used * MB, 100 * MB, 130 * MB), 20 * MB);
        Vec::from_iter(settle(&mut ledger).concat().iter().map(|bytes| bytes / MB))
    };
    assert_eq!([100, 101, 110, 121].map(at), [vec![], vec![7], vec![6, 7], vec![]]);
}

#[test]
fn clean_queues_that_grow_between_two_measurements_end_before_the_threshold() {
    let (mut ledger, mut workers) = (Ledger::default(), [vec![0; 8], vec![0; 8]]);
    ledger.measure_memory(30 * MB, 96 * MB, 128 * MB);
    for round in 1..=80 {
        for (worker, sizes) in (0..).zip(&mut workers) {
            sizes.fill(round * MB / 10);
            let count = ended(&mut ledger, worker, sizes).len();
            sizes.truncate(sizes.len() - count);
        }
        let (bytes, left) = (workers.concat().iter().sum::<u64>(), workers.concat().len());
        assert!(30 * MB + bytes <= 96 * MB, "{bytes} bytes in round {round}");
        assert!(left == 16 || bytes > 45 * MB, "{left} queues are left in round {round}");
    }
}

#[test]
fn surplus_gives_way_to_clean_queues_between_two_measurements() {
    let mut ledger = Ledger::default();
    let surplus = || (Owner::Worker(1), report([unstored((20 * MB, Oldest))]).1);
    ledger.settle(surplus(), disk(0, 1 << 30));
    ledger.measure_memory(50 * MB, 96 * MB, 128 * MB);
    assert!(ended(&mut ledger, 0, &[8 * MB; 5]).is_empty());
    let cut = ledger.settle(surplus(), disk(0, 1 << 30)).0[0].cut.memory;
    assert!((5 * MB..10 * MB).contains(&cut), "{cut}");
}

#[test]
fn shared_and_leaving_messages_do_not_use_up_the_disk() {
    let (owner, report) = report([(9_000, Oldest); 100].map(stored));
    let report = Report { leaving_bytes: 3_000, ..report };
    let (verdicts, _) = Ledger::default().settle((owner, report), disk(12_000, 10_000));
    assert_eq!(verdicts, [Verdict::default(); 100]);
}

#[test]
fn room_on_disk_is_the_least_of_its_limits() {
    let room = |available_bytes| {
        let report = Report { file_bytes: 300, ..Report::default() };
        let facts = DiskFacts { available_bytes, ..disk(0, 1_000) };
        Ledger::default().settle((Owner::Link("a".into()), report), facts).1.disk.room
    };
    assert_eq!([9_000, 600, -900].map(room), [1_000, 600, 0]);
}

#[test]
fn surplus_in_memory_stops_and_then_shrinks_before_the_threshold() {
    let mut ledger = Ledger::default();
    ledger.settle(report([unstored((21_000, Oldest))]), disk(0, 1 << 30));
    let rooms = [10_000, 68_250, 88_000, 92_000, 95_000, 91_000].map(|used| {
        assert_eq!(ledger.measure_memory(used, 100_000, 160_000), 20_000);
        ledger.outlook(disk(0, 0)).memory.room
    });
    assert_eq!(rooms, [40_000, 21_000, 21_000, 20_000, 17_000, 17_000]);
}

/// A node whose backlogs each have their own owner, and settle after each change.
struct World {
    ledger: Ledger,
    room: u64,
    backlogs: Vec<(u64, Yields)>,
    held: Vec<bool>,
}

impl World {
    fn used(&self) -> u64 {
        self.backlogs.iter().map(|it| it.0).sum()
    }

    fn report(&mut self, index: usize) -> Verdict {
        let report = (Owner::Worker(index as u16), report([stored(self.backlogs[index])]).1);
        self.ledger.settle(report, disk(self.used(), self.room)).0[0]
    }

    /// The size of the largest backlog that has a surplus and does not ignore verdicts.
    fn largest_yielding(&self) -> u64 {
        let yielding = self.backlogs.iter().filter(|it| it.1 != Never && it.0 > BASE);
        yielding.map(|it| it.0).max().unwrap_or(0)
    }

    /// Lets every owner carry out its verdict, and checks each loss.
    fn settle(&mut self) {
        let (before, used) = (self.backlogs.clone(), self.used());
        for index in 0..before.len() {
            let verdict = self.report(index);
            let is_ending = self.used() >= self.room - self.room / 64;
            assert!(is_ending || !verdict.is_held, "held while there is room");
            assert!(self.used() > self.room || verdict.cut.disk == 0, "cut while there is room");
            self.held[index] = verdict.is_held;
            self.backlogs[index].0 -= verdict.cut.disk;
            self.report(index);
        }
        let largest = self.largest_yielding();
        assert!(self.used() <= self.room || largest == 0, "a surplus has not given way");
        let lost = used - self.used();
        assert!(lost <= used.saturating_sub(self.room) + before.len() as u64, "cut too much");
        for (old, new) in before.iter().zip(&self.backlogs).filter(|(old, new)| old != new) {
            assert!(old.1 != Never && new.0 >= BASE, "{old:?} was cut to {new:?}");
            // Each owner rounds its cut by a byte.
            assert!(new.0 + before.len() as u64 >= largest, "{new:?} is not the largest");
        }
    }
}

proptest! {
    #[test]
    fn only_the_largest_backlog_loses_and_only_without_room(
        policies in prop::collection::vec(prop::sample::select(vec![Oldest, Oldest, Never]), 1..8),
        steps in prop::collection::vec((0..8_usize, 0..10_u8, 1..1_500_u64), 0..300),
    ) {
        let (held, backlogs) = policies.iter().map(|yields| (false, (0, *yields))).unzip();
        let mut world = World { ledger: Ledger::default(), room: 20_000, backlogs, held };
        for (index, action, bytes) in steps {
            let index = index % policies.len();
            let size = &mut world.backlogs[index].0;
            match action {
                0 => world.room = bytes * 20,
                1 => *size = size.saturating_sub(2 * bytes),
                _ if world.held[index] => *size = (*size + bytes).min(BASE).max(*size),
                _ => *size += bytes,
            }
            world.report(index);
            world.settle();
        }
    }
}
