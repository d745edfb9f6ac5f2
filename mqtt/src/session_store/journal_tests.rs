use spanmq_session::{
    ConnectTerms, JournalOp, MatchedOptions, Message, Origin, Properties, ProtocolVersion,
    Publisher, QoS, SessionExpiry, SessionMeta,
};

use spanmq_session::{Limits, Session};
use std::path::Path;

use super::super::{Rebuild, Records, Update};
use super::*;
use crate::ports::{Directory, KnownSession};
use crate::session_store::budget::FILE_BYTES;

pub(crate) fn message(id: u8) -> Arc<Message> {
    Arc::new(Message {
        id: MessageId([id; 16]),
        topic: "t".parse().unwrap(),
        payload: bytes::Bytes::from(vec![id; 100]),
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: Properties::default().into(),
        from: "p".into(),
        publisher: Publisher { username: None, peer: None, version: ProtocolVersion::V5 },
        timestamp_ms: expiry_clock_ms(),
        received: Instant::now(),
        origin: Origin::Local,
        link_wait_s: 0,
        repeated: false,
    })
}

pub(super) fn limits() -> Arc<Limits> {
    Arc::new(Limits::default())
}

pub(super) struct EmptyDirectory;

impl Directory for EmptyDirectory {
    fn sessions_here(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    fn session_here(&self, _: &Arc<str>) -> Option<KnownSession> {
        None
    }
}

pub(super) fn open(dir: &Path) -> (Journal, Vec<Session>) {
    let mut sessions = Vec::new();
    (open_as(dir, Arc::default(), &mut sessions), sessions)
}

pub(super) fn open_as(dir: &Path, home: Arc<HomeJournal>, sessions: &mut Vec<Session>) -> Journal {
    if home.files.lock().is_none() {
        home.give_files(HomeJournal::open_files(dir).unwrap());
    }
    let (log, mut found) = home.read_all().unwrap();
    let updates = Rebuild::new(&log.reader(), &limits(), &EmptyDirectory).finish(&mut found);
    apply(updates.unwrap(), sessions);
    Journal::new(log, found.index, false, home)
}

/// Applies session updates as a worker would.
pub(super) fn apply(updates: Vec<(Arc<str>, Update)>, sessions: &mut Vec<Session>) {
    for (client_id, update) in updates {
        let before = sessions.extract_if(.., |it| *it.client_id() == client_id).next();
        match update {
            Update::Whole(recovered) => sessions.push(recovered.session),
            Update::Queue(ops) => {
                let mut session = before.unwrap();
                session.replay_queue(ops);
                sessions.push(session);
            }
            Update::Volatile(..) | Update::Leftovers(_) | Update::Ended => {}
        }
    }
}

/// A test session that writes its changes to the journal as the broker does.
pub(super) struct Client {
    session: Session,
    records: Records,
}

impl Client {
    pub(super) fn new(id: &str) -> Self {
        let expiry = SessionExpiry::After(600);
        let meta = SessionMeta { epoch: 1, owner: None, expiry, offline_since_ms: None };
        let session = Session::new(id.into(), meta, limits());
        let ops = session.snapshot();
        let mut records = Records::default();
        records.replace(id.into(), ops);
        Self { session, records }
    }

    fn act(&mut self, act: impl FnOnce(&mut Session, &mut Vec<JournalOp>)) {
        let mut ops = Vec::new();
        act(&mut self.session, &mut ops);
        self.records.ops(self.session.client_id(), &mut ops);
    }

    pub(super) fn deliver(&mut self, id: u8) {
        self.deliver_message(message(id));
    }

    fn deliver_message(&mut self, message: Arc<Message>) {
        self.records.body(&message);
        let options = MatchedOptions { qos: QoS::AtLeastOnce, ..Default::default() };
        self.act(|session, ops| {
            session.deliver(Instant::now(), &message, &options, ops);
        });
    }

    pub(super) fn write(&mut self, journal: &mut Journal) {
        let records = std::mem::take(&mut self.records);
        assert!(journal.write(&[StoreBatch { worker: 0, batch: 1, records }]));
    }

    fn take_and_ack(&mut self, journal: &mut Journal) {
        let terms = ConnectTerms::plain(ProtocolVersion::V5, SessionExpiry::After(600));
        self.act(|session, ops| session.connect(&terms, ops));
        let mut packets = Vec::new();
        self.act(|session, ops| {
            session.pump(Instant::now(), usize::MAX, &mut packets, ops);
        });
        for packet in packets {
            if let spanmq_session::Outgoing::Publish(publish) = packet {
                self.act(|session, ops| {
                    session.on_puback(publish.packet_id.unwrap(), ops);
                });
            }
        }
        self.write(journal);
    }
}

#[test]
fn queued_messages_survive_a_restart_and_can_be_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    let mut client = Client::new("c");
    client.deliver(1);
    client.deliver(2);
    client.write(&mut journal);
    drop(journal);
    let (journal, mut sessions) = open(dir.path());
    assert_eq!(sessions.len(), 1);
    let session = &mut sessions[0];
    let mut ids = Vec::new();
    session.refill(u64::MAX, &mut ids);
    assert_eq!(ids, [MessageId([1; 16]), MessageId([2; 16])]);
    let loaded = journal.load(&ids);
    assert!(loaded.iter().all(|(_, message)| message.is_some()));
}

#[test]
fn ended_session_is_not_recovered_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    let mut client = Client::new("c");
    client.deliver(1);
    client.records.forget("c".into());
    client.write(&mut journal);
    assert_eq!(journal.index.bodies.bytes(), 0);
    drop(journal);
    assert!(open(dir.path()).1.is_empty());
}

#[test]
fn message_for_two_sessions_is_kept_until_both_acknowledge_it() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    let (mut one, mut two) = (Client::new("one"), Client::new("two"));
    one.deliver(7);
    one.write(&mut journal);
    two.deliver(7);
    two.write(&mut journal);
    one.take_and_ack(&mut journal);
    assert!(journal.index.bodies.sequence_of(MessageId([7; 16])).is_some());
    two.take_and_ack(&mut journal);
    assert!(journal.index.bodies.sequence_of(MessageId([7; 16])).is_none());
}

#[test]
fn session_with_a_long_history_needs_only_a_few_journal_records() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    let mut client = Client::new("c");
    for round in 0..2_000u32 {
        client.deliver((round % 200) as u8);
        client.take_and_ack(&mut journal);
        journal.clean();
    }
    client.deliver(255);
    client.write(&mut journal);
    assert_eq!(journal.index.records_of("c").len(), 2);
    drop(journal);
    let (journal, sessions) = open(dir.path());
    assert_eq!(sessions[0].spilled_messages() + sessions[0].inbox_messages(), 1);
    assert!(journal.index.bodies.sequence_of(MessageId([255; 16])).is_some());
}

#[test]
fn compacted_session_keeps_its_message_bodies() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    let mut client = Client::new("c");
    client.deliver(1);
    client.write(&mut journal);
    assert!(journal.rewrite_session(&"c".into()));
    assert!(journal.move_body(MessageId([1; 16])));
    drop(journal);
    let (journal, sessions) = open(dir.path());
    assert_eq!(sessions.len(), 1);
    assert!(journal.load(&[MessageId([1; 16])])[0].1.is_some());
}

#[test]
fn acks_from_before_a_restart_do_not_remove_messages_queued_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    let mut client = Client::new("c");
    for id in 1..=3 {
        client.deliver(id);
    }
    client.take_and_ack(&mut journal);
    drop(journal);
    // Reopen the journal without reconnecting the client, so that it stays offline until the next
    // crash.
    let (mut journal, mut sessions) = open(dir.path());
    let mut client = Client { session: sessions.remove(0), records: Records::default() };
    for id in 4..=6 {
        client.deliver(id);
    }
    client.write(&mut journal);
    drop(journal);
    let (_journal, sessions) = open(dir.path());
    let queued = sessions[0].inbox_messages() + sessions[0].spilled_messages();
    assert_eq!(queued, 3);
}

#[test]
fn a_session_that_fills_several_records_is_read_back_whole() {
    const WAITING: usize = 60_000;
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    let mut client = Client::new("c");
    client.deliver(1);
    let (mut ops, mut entries) = (client.session.snapshot(), Vec::new());
    let Some(JournalOp::Enqueued(entry)) = ops.pop() else { panic!("{ops:?}") };
    entries.extend((0..WAITING).map(|seq| {
        JournalOp::Enqueued(spanmq_session::InboxEntry { seq: seq as u64, ..entry.clone() })
    }));
    client.records.replace("c".into(), ops.into_iter().chain(entries));
    client.write(&mut journal);
    assert!(journal.rewrite_session(&"c".into()));
    assert!(journal.index.records_of("c").len() > 1);
    drop(journal);
    let (_journal, sessions) = open(dir.path());
    assert_eq!(sessions[0].spilled_messages() + sessions[0].inbox_messages(), WAITING);
}

#[test]
fn journal_cleanup_frees_delivered_messages_and_keeps_queued_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    let mut quiet = Client::new("quiet");
    quiet.deliver(1);
    quiet.write(&mut journal);
    let mut busy = Client::new("busy");
    for number in 0..3_000u32 {
        let id = (2 + number % 250) as u8;
        let message = Message { payload: vec![0; 32 << 10].into(), ..(*message(id)).clone() };
        busy.deliver_message(Arc::new(message));
        busy.take_and_ack(&mut journal);
        journal.clean();
    }
    let bytes = journal.log.bytes_on_disk();
    assert!(bytes < 3 * FILE_BYTES.1, "{bytes}");
    drop(journal);
    let (journal, sessions) = open(dir.path());
    let waiting = |session: &Session| session.inbox_messages() + session.spilled_messages();
    let mut queued: Vec<_> =
        sessions.iter().map(|of| (of.client_id().to_string(), waiting(of))).collect();
    queued.sort_unstable();
    assert_eq!(queued, [("busy".into(), 0), ("quiet".into(), 1)]);
    assert!(journal.load(&[MessageId([1; 16])])[0].1.is_some());
}

#[test]
fn resent_message_is_kept_if_another_session_acks_it_in_the_same_write() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    let (mut one, mut late) = (Client::new("one"), Client::new("late"));
    late.write(&mut journal);
    // Queue the message only for `one`, as if a crash had prevented another worker from journaling
    // it for `late`.
    one.deliver(7);
    one.write(&mut journal);
    let repeated = message(7);
    let mut records = Records::default();
    records.body(&repeated);
    records.ops(one.session.client_id(), &mut vec![JournalOp::Acked { seq: 0, packet_id: 1 }]);
    late.deliver_message(repeated);
    records.ops(late.session.client_id(), &mut late.records.ops);
    assert!(journal.write(&[StoreBatch { worker: 0, batch: 1, records }]));
    assert!(journal.load(&[MessageId([7; 16])])[0].1.is_some());
    drop(journal);
    let (journal, _) = open(dir.path());
    assert!(journal.load(&[MessageId([7; 16])])[0].1.is_some());
}

#[test]
fn reading_the_journal_keeps_a_session_whose_expiry_time_has_passed() {
    let dir = tempfile::tempdir().unwrap();
    let mut client = Client::new("away");
    let terms = ConnectTerms::plain(ProtocolVersion::V5, SessionExpiry::After(600));
    client.act(|session, ops| session.connect(&terms, ops));
    // Disconnect at time 0 (1970), as if the clock had been wrong before or after the restart.
    client.act(|session, ops| session.disconnect(0, ops));
    client.deliver(1);
    let (mut journal, _) = open(dir.path());
    client.write(&mut journal);
    drop(journal);
    let (_journal, sessions) = open(dir.path());
    let queued = sessions[0].inbox_messages() + sessions[0].spilled_messages();
    assert_eq!((sessions[0].meta().offline_since_ms, queued), (Some(0), 1));
}

struct CaughtUpMirrors;

impl crate::Mirrors for CaughtUpMirrors {
    fn can_take_over(&self) -> bool {
        true
    }

    fn appended(&self, _: u64, _: Vec<&[u8]>) {}

    fn needed_from(&self) -> u64 {
        u64::MAX
    }
}

#[test]
fn replicated_journal_is_purged_only_after_mirrors_confirm_its_live_data() {
    let (dir, mirrors) = (tempfile::tempdir().unwrap(), Arc::new(CaughtUpMirrors));
    let (mut journal, _) = open(dir.path());
    journal.home.replicate(Arc::<CaughtUpMirrors>::downgrade(&mirrors));
    let mut client = Client::new("a");
    let once = Arc::new(Message { qos: QoS::ExactlyOnce, ..Message::clone(&message(1)) });
    let options = MatchedOptions { qos: QoS::ExactlyOnce, ..Default::default() };
    client.act(|session, ops| {
        session.deliver(Instant::now(), &once, &options, ops);
    });
    client.records.forget("a".into());
    let buffer = crate::BufferId { node: 1, link: "eu".into(), run: 7 };
    let batch =
        |end| crate::LinkBatch { buffer: buffer.clone(), end, bytes: vec![1; 1 << 20].into() };
    for end in 1..=50 {
        client.records.link_batch(batch(end));
        client.write(&mut journal);
    }
    client.records.link_done(7, 2..=50);
    client.write(&mut journal);
    journal.clean();
    assert_eq!(journal.log.first(), 0);
    journal.home.confirm(journal.end());
    journal.clean();
    assert!(journal.log.bytes_on_disk() < 2 * FILE_BYTES.1);
    drop(journal);
    let (journal, _) = open(dir.path());
    assert_eq!(
        ["a", "b"].map(|id| journal.home.index.received.lock().contains(once.id, id)),
        [true, false]
    );
    assert!(journal.load_link_batches(7, 0) == [batch(1)]);
}

#[test]
fn qos_1_message_from_before_a_restart_is_recognised_when_it_is_sent_again() {
    let dir = tempfile::tempdir().unwrap();
    let ((mut journal, _), mut client) = (open(dir.path()), Client::new("a"));
    client.deliver(1);
    // The body of this one is not in the journal.
    let options = MatchedOptions { qos: QoS::AtLeastOnce, ..Default::default() };
    client.act(|session, ops| {
        session.deliver(Instant::now(), &message(2), &options, ops);
    });
    client.write(&mut journal);
    drop(journal);
    let (journal, _) = open(dir.path());
    let skips = |it| journal.home.index.resends.skips(Instant::now(), &message(it), "a");
    assert_eq!([1, 2].map(skips), [true, false]);
}

#[test]
fn many_small_link_batches_load_in_order_after_cleaning_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let ((mut journal, _), mut client) = (open(dir.path()), Client::new("a"));
    let batch = |run, end: u64, bytes| crate::LinkBatch {
        buffer: crate::BufferId { node: 1, link: "eu".into(), run },
        end,
        bytes: vec![end as u8; bytes].into(),
    };
    // Neighbours arrive out of order, between the batches of a link that keeps up.
    for end in (2..6_002).map(|it| it ^ 1) {
        client.records.link_batch(batch(7, end, 300));
        client.records.link_batch(batch(8, end, 10_000));
        client.records.link_done(8, 0..=u64::MAX);
        client.write(&mut journal);
        journal.clean();
    }
    client.records.link_done(7, 0..=999);
    client.write(&mut journal);
    assert!(journal.log.first() > 0);
    drop(journal);
    let ((journal, _), mut loaded) = (open(dir.path()), Vec::<crate::LinkBatch>::new());
    while let next @ [_, ..] =
        &journal.load_link_batches(7, loaded.last().map_or(0, |it| it.end))[..]
    {
        loaded.extend_from_slice(next);
    }
    assert!(loaded == Vec::from_iter((1_000..6_002).map(|end| batch(7, end, 300))));
}

#[test]
fn standby_with_durability_memory_fails_if_the_messages_would_not_fit() {
    let dir = tempfile::tempdir().unwrap();
    let ((mut journal, _), mut client) = (open(dir.path()), Client::new("c"));
    client.deliver(1);
    client.write(&mut journal);
    let load = |durability, taken_out_max| {
        let config = crate::config::StoreConfig { durability, taken_out_max, ..Default::default() };
        let mirror = HomeJournal::of(journal.log.reader());
        mirror.updates(&config, &limits(), &EmptyDirectory).map(|it| it.len()).ok()
    };
    use crate::config::Durability::{Local, Memory};
    assert_eq!(load(Memory, Some(99)), None);
    assert_eq!([load(Memory, Some(9_999)), load(Local, Some(99))], [Some(1); 2]);
}

/// Cleans the journal as if it were one of twelve that are all idle.
fn clean_when_idle(journal: &mut Journal) {
    journal.space.set_journals(12);
    journal.written_at = None;
    assert!((0..1_000).any(|_| journal.clean() != Some(Duration::ZERO)), "cleaning never ends");
}

#[test]
fn idle_journal_shrinks_to_its_share_of_the_budget() {
    let dir = tempfile::tempdir().unwrap();
    let ((mut journal, _), mut client) = (open(dir.path()), Client::new("c"));
    for id in 1..=10 {
        let message = Message { payload: vec![0; 1 << 20].into(), ..(*message(id)).clone() };
        client.deliver_message(Arc::new(message));
        client.take_and_ack(&mut journal);
    }
    client.deliver(11);
    client.write(&mut journal);
    clean_when_idle(&mut journal);
    assert!(journal.log.bytes_on_disk() < 1 << 10);
    drop(journal);
    let (journal, sessions) = open(dir.path());
    assert!(sessions.len() == 1 && journal.load(&[MessageId([11; 16])])[0].1.is_some());
}

#[test]
fn cleaning_ends_although_the_index_underestimates_the_live_data() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    for number in 0..60 {
        Client::new(&format!("{number}{}", "x".repeat(60_000))).write(&mut journal);
    }
    clean_when_idle(&mut journal);
    let end = journal.end();
    clean_when_idle(&mut journal);
    assert_eq!(journal.end(), end);
}

#[test]
fn session_that_is_written_whole_adds_only_the_messages_that_the_journal_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let ((mut journal, _), mut client) = (open(dir.path()), Client::new("c"));
    client.deliver(1);
    client.write(&mut journal);
    let place = journal.index.bodies.sequence_of(message(1).id);
    client.deliver(2);
    let mut records = Records::default();
    records.forget("c".into());
    [1, 2].into_iter().for_each(|id| records.queued_body(&message(id)));
    records.replace("c".into(), client.session.snapshot());
    assert!(journal.write(&[StoreBatch { worker: 0, batch: 1, records }]));
    assert_eq!(journal.index.bodies.sequence_of(message(1).id), place);
    assert_eq!(journal.index.bodies.references(), 2);
    drop(journal);
    let loaded = open(dir.path()).0.load(&[message(1).id, message(2).id]);
    assert!(loaded.iter().all(|(_, body)| body.is_some()));
}
