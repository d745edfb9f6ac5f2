use std::os::unix::fs::FileExt;
use std::time::Instant;

use spanmq_state::command::RetainedCommand;
use spanmq_state::{Batch, Changes, Command, Opaque, Payload, State};

use super::*;

const SIZE: usize = 1_000;

/// Test fixture: a replicated state whose retained payloads are moved to an on-disk store.
struct Rig {
    state: State,
    store: Arc<PayloadStore>,
    stops: Arc<Mutex<Vec<String>>>,
    _dir: tempfile::TempDir,
}

impl Rig {
    fn new(budget_bytes: usize) -> Self {
        let (dir, stops) = (tempfile::tempdir().unwrap(), Arc::<Mutex<Vec<String>>>::default());
        let seen = stops.clone();
        let fatal = FatalHook::new(move |cause| seen.lock().push(cause.to_string()));
        let store = PayloadStore::start(dir.path().join("db"), budget_bytes, fatal).unwrap();
        Self { state: State::default(), store, stops, _dir: dir }
    }

    /// Retains `SIZE` bytes of `value` on the topic with this number.
    fn set(&mut self, topic: usize, value: u8) {
        let (topic, message) = (format!("t/{topic}").into(), Opaque::new(vec![value; SIZE]));
        let command = RetainedCommand::Set { topic, message, expiry_at_ms: None };
        let (index, mut changes) = (self.state.applied() + 1, Changes::default());
        self.state.apply(index, &Batch::from(Command::Retained(command)), &mut changes);
        self.store.add(changes.payloads);
    }

    fn get(&self, topic: usize) -> Payload {
        self.state.retained().get(&format!("t/{topic}")).unwrap().message.clone()
    }
}

#[test]
fn moving_the_oldest_payloads_to_disk_does_not_change_the_snapshot() {
    let mut rig = Rig::new(10 * SIZE);
    rig.store.free_bytes_min.store(u64::MAX, Ordering::Relaxed);
    (0..100).for_each(|topic| rig.set(topic, topic as u8));
    let before = Vec::from_iter(rig.state.snapshot().encode_chunks());
    rig.store.free_bytes_min.store(0, Ordering::Relaxed);
    rig.store.write_excess();
    for topic in 0..100 {
        assert_eq!(rig.get(topic).is_on_disk(), topic < 90, "{topic}");
        assert_eq!(rig.get(topic).read(), vec![topic as u8; SIZE]);
    }
    assert_eq!(rig.store.stored_bytes(), 90 * SIZE as u64);
    assert!(Vec::from_iter(rig.state.snapshot().encode_chunks()) == before);
}

#[test]
fn replaced_payload_stays_readable_until_its_last_handle_is_dropped() {
    let mut rig = Rig::new(0);
    rig.set(1, 1);
    rig.store.write_excess();
    let old = rig.get(1);
    rig.set(1, 2);
    rig.store.write_excess();
    assert_eq!((old.read()[0], rig.get(1).read()[0]), (1, 2));
    drop(old);
    rig.store.write_excess();
    assert_eq!(rig.store.stored_bytes(), SIZE as u64);
    assert!(rig.store.file().unwrap().get(0).is_err());
}

#[test]
fn frequently_replaced_retained_payload_is_never_written_to_disk() {
    let mut rig = Rig::new(10 * SIZE);
    (0..=255).for_each(|value| rig.set(1, value));
    rig.store.write_excess();
    assert!(!rig.store.path.exists());
}

#[test]
fn replacing_all_retained_payloads_reuses_the_space_in_the_payload_file() {
    let mut rig = Rig::new(0);
    let sizes = Vec::from_iter((0..12).map(|round| {
        (0..500).for_each(|topic| rig.set(topic, round));
        rig.store.write_excess();
        std::fs::metadata(&rig.store.path).unwrap().len()
    }));
    assert!(sizes[11] < 12 * 500 * SIZE as u64, "{sizes:?}");
}

#[test]
fn retained_payloads_stay_in_memory_until_the_disk_has_enough_free_space() {
    let mut rig = Rig::new(0);
    rig.store.free_bytes_min.store(u64::MAX, Ordering::Relaxed);
    (0..5 * PRUNE_FROM).for_each(|value| rig.set(1, value as u8));
    rig.store.write_excess();
    assert!(!rig.get(1).is_on_disk());
    assert!(rig.store.recent.lock().payloads.len() <= PRUNE_FROM);
    rig.store.free_bytes_min.store(0, Ordering::Relaxed);
    let deadline = Instant::now() + Duration::from_secs(120);
    while !rig.get(1).is_on_disk() {
        assert!(Instant::now() < deadline, "the writer did not try again");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn damaged_payload_stops_the_node_instead_of_being_delivered() {
    // Enough payloads to overflow redb's cache, so that the first one is read from the file.
    const TOPICS: usize = 12_000;
    let mut rig = Rig::new(usize::MAX);
    rig.set(0, 7);
    (1..TOPICS).for_each(|topic| rig.set(topic, 1));
    let payloads = Vec::from(std::mem::take(&mut *rig.store.recent.lock()).payloads);
    let store = PayloadStore::start(rig.store.path.clone(), 0, rig.store.fatal.clone()).unwrap();
    store.add(payloads);
    store.write_excess();
    (1..TOPICS).for_each(|topic| drop(rig.get(topic).read()));
    let content = std::fs::read(&store.path).unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&store.path).unwrap();
    for (index, _) in content.chunks(64).enumerate().filter(|(_, chunk)| *chunk == [7; 64]) {
        file.write_all_at(&[8], index as u64 * 64).unwrap();
    }
    assert!(rig.get(0).read().is_empty());
    assert!(rig.stops.lock()[0].contains("start the node again"));
}

#[test]
fn disk_that_fills_during_a_transaction_loses_no_payload() {
    const TOPICS: usize = 12_000;
    let mut rig = Rig::new(0);
    let read_all = |rig: &Rig| {
        (0..TOPICS).for_each(|topic| assert_eq!(rig.get(topic).read(), vec![topic as u8; SIZE]));
    };
    (0..TOPICS - 500).for_each(|topic| rig.set(topic, topic as u8));
    rig.store.write_excess();
    let backend = rig.store.file().unwrap().backend.clone();
    backend.set_full(true);
    (TOPICS - 500..TOPICS).for_each(|topic| rig.set(topic, topic as u8));
    rig.store.write_excess();
    assert!(!backend.flush().unwrap());
    // Read all payloads. They exceed redb's cache, so the pages that could not be written to the
    // full disk must come from the storage backend.
    read_all(&rig);
    backend.set_full(false);
    rig.store.write_excess();
    assert_eq!(rig.store.stored_bytes(), (TOPICS * SIZE) as u64);
    read_all(&rig);
    assert!(backend.flush().unwrap() && rig.stops.lock().is_empty());
}

#[test]
fn rewrite_frees_the_space_of_deleted_payloads_and_keeps_the_others() {
    const TOPICS: usize = 12_000;
    let mut rig = Rig::new(0);
    (0..TOPICS).for_each(|topic| rig.set(topic, topic as u8));
    rig.store.write_excess();
    // Keep some payloads on most pages.
    let kept = Vec::from_iter((0..TOPICS).step_by(10).map(|topic| (topic, rig.get(topic))));
    rig.state = State::default();
    rig.store.write_excess();
    let before = rig.store.file_bytes();
    rig.store.rewrite();
    assert!(rig.store.file_bytes() < before / 3, "{} of {before}", rig.store.file_bytes());
    assert!(kept.iter().all(|(topic, it)| it.read() == vec![*topic as u8; SIZE]));
    assert!(rig.stops.lock().is_empty());
}
