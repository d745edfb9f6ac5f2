//! Property test with random session activity, crashes and cleaning: recovery must always restore
//! the sessions as they were at the last write.

use proptest::prelude::*;
use spanmq_session::{
    ConnectTerms, JournalOp, MatchedOptions, Message, Outgoing, ProtocolVersion, QoS, Session,
    SessionExpiry, SessionMeta,
};

use super::super::Records;
use super::tests::{EmptyDirectory, apply, limits, message, open, open_as};
use super::*;

const SESSIONS: usize = 3;

#[derive(Debug, Clone)]
enum Act {
    /// Delivers a new message to the sessions whose bits are set in `to`.
    Deliver {
        to: u8,
        qos: QoS,
    },
    /// Delivers the last message again, as after a crash in which only some sessions had stored it.
    Redeliver(usize),
    /// The client connects if necessary, and receives the messages that fit into its window.
    Pump(usize),
    /// The client acknowledges its oldest in-flight packet with PUBACK, PUBREC or PUBCOMP.
    Acknowledge(usize),
    Disconnect(usize),
    /// The session is rewritten in full, as when it moves to another worker.
    Replace(usize),
    Write,
    Rewrite(usize),
    MoveBody,
    Purge,
    Crash,
    /// A mirror reads the new records.
    ReadAhead,
    /// The mirror's standby, which keeps sessions loaded for a failover, applies the new journal
    /// records to them.
    CatchUp,
    EndStandby,
    /// The mirror becomes the primary, and starts from the journal records that it read as a
    /// mirror.
    Move,
}

fn act() -> impl Strategy<Value = Act> {
    let qos = prop_oneof![Just(QoS::AtLeastOnce), Just(QoS::ExactlyOnce)];
    prop_oneof![
        6 => (1u8..8, qos).prop_map(|(to, qos)| Act::Deliver { to, qos }),
        2 => (0..SESSIONS).prop_map(Act::Redeliver),
        4 => (0..SESSIONS).prop_map(Act::Pump),
        6 => (0..SESSIONS).prop_map(Act::Acknowledge),
        1 => (0..SESSIONS).prop_map(Act::Disconnect),
        1 => (0..SESSIONS).prop_map(Act::Replace),
        6 => Just(Act::Write),
        1 => (0..SESSIONS).prop_map(Act::Rewrite),
        2 => Just(Act::MoveBody),
        1 => Just(Act::Purge),
        1 => Just(Act::Crash),
        2 => Just(Act::ReadAhead),
        4 => Just(Act::CatchUp),
        1 => prop_oneof![Just(Act::EndStandby), Just(Act::Move)],
    ]
}

struct Client {
    session: Session,
    /// In-flight packet IDs with their QoS, oldest first; the flag is true once PUBREC was sent.
    in_flight: Vec<(u16, QoS, bool)>,
    written: Vec<JournalOp>,
}

struct World {
    dir: tempfile::TempDir,
    journal: Option<Journal>,
    clients: Vec<Client>,
    records: Records,
    messages: u8,
    mirror: Option<Arc<HomeJournal>>,
    standby: Vec<Session>,
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let journal = Some(open(dir.path()).0);
        let clients = (0..SESSIONS).map(|number| {
            let expiry = SessionExpiry::Never;
            let meta = SessionMeta { epoch: 1, owner: None, expiry, offline_since_ms: Some(1) };
            // Session 0 gets small limits, so that it soon drops its oldest messages.
            let small = spanmq_session::Limits {
                inbox_messages_max: 2,
                spill_messages_max: 2,
                ..Default::default()
            };
            let limits = if number == 0 { Arc::new(small) } else { limits() };
            let session = Session::new(number.to_string().into(), meta, limits);
            Client { session, in_flight: Vec::new(), written: Vec::new() }
        });
        let clients = clients.collect();
        let mut world = Self {
            dir,
            journal,
            clients,
            records: Records::default(),
            messages: 0,
            mirror: None,
            standby: Vec::new(),
        };
        (0..SESSIONS).for_each(|number| world.act(&Act::Replace(number)));
        world.act(&Act::Write);
        world
    }

    fn change(&mut self, number: usize, change: impl FnOnce(&mut Client, &mut Vec<JournalOp>)) {
        let mut ops = Vec::new();
        let client = &mut self.clients[number];
        change(client, &mut ops);
        self.records.ops(client.session.client_id(), &mut ops);
    }

    fn act(&mut self, act: &Act) {
        match act {
            Act::Deliver { to, qos } => {
                self.messages = self.messages.wrapping_add(1);
                self.deliver(*to, *qos);
            }
            Act::Redeliver(number) => self.deliver(1 << number, QoS::AtLeastOnce),
            Act::Pump(number) => self.change(*number, pump),
            Act::Acknowledge(number) => self.change(*number, acknowledge),
            Act::Disconnect(number) => self.change(*number, |client, ops| {
                client.session.disconnect(2, ops);
                client.in_flight.clear();
            }),
            Act::Replace(number) => {
                let session = &self.clients[*number].session;
                self.records.replace(session.client_id().clone(), session.snapshot());
            }
            Act::Write => self.write(),
            Act::Rewrite(number) => {
                let client_id = self.clients[*number].session.client_id().clone();
                assert!(self.journal.as_mut().unwrap().rewrite_session(&client_id));
            }
            Act::MoveBody => {
                let journal = self.journal.as_mut().unwrap();
                if let Some((_, id)) = journal.index.bodies.first() {
                    assert!(journal.move_body(id));
                }
            }
            Act::Purge => {
                let journal = self.journal.as_mut().unwrap();
                journal.index.oldest_session();
                journal.purge(0);
            }
            Act::Crash => {
                (self.journal, self.mirror, self.standby) = Default::default();
                self.restart();
            }
            Act::ReadAhead => assert!(self.mirror().read_ahead().unwrap()),
            Act::CatchUp => apply(
                self.mirror().updates(&Default::default(), &limits(), &EmptyDirectory).unwrap(),
                &mut self.standby,
            ),
            Act::EndStandby => {
                self.mirror().forget_updates();
                self.standby.clear();
            }
            Act::Move => {
                self.mirror().give_files(self.journal.take().unwrap().log);
                self.restart();
            }
        }
    }

    fn mirror(&mut self) -> Arc<HomeJournal> {
        let reader = self.journal.as_ref().unwrap().log.reader();
        self.mirror.get_or_insert_with(|| Arc::new(HomeJournal::of(reader))).clone()
    }

    fn deliver(&mut self, to: u8, qos: QoS) {
        let message = Arc::new(Message { qos, ..(*message(self.messages)).clone() });
        let options = MatchedOptions { qos, ..Default::default() };
        for number in (0..SESSIONS).filter(|number| to & 1 << number != 0) {
            self.records.body(&message);
            self.change(number, |client, ops| {
                client.session.deliver(Instant::now(), &message, &options, ops);
            });
        }
    }

    fn write(&mut self) {
        let records = std::mem::take(&mut self.records);
        let batch = StoreBatch { worker: 0, batch: 1, records };
        assert!(self.journal.as_mut().unwrap().write(&[batch]));
        for client in &mut self.clients {
            client.written = client.session.snapshot();
        }
    }

    fn restart(&mut self) {
        self.records = Records::default();
        let mut sessions = std::mem::take(&mut self.standby);
        let journal =
            open_as(self.dir.path(), self.mirror.take().unwrap_or_default(), &mut sessions);
        for client in &mut self.clients {
            let found = sessions.iter().position(|of| of.client_id() == client.session.client_id());
            client.session = sessions.swap_remove(found.unwrap());
            client.in_flight.clear();
            assert_eq!(client.session.snapshot(), client.written);
            let queued = client.written.iter().filter_map(|op| match op {
                JournalOp::Enqueued(entry) => Some(entry.message),
                _ => None,
            });
            let loaded = journal.load(&queued.collect::<Vec<_>>());
            assert!(loaded.iter().all(|(_, message)| message.is_some()), "{loaded:?}");
        }
        self.journal = Some(journal);
    }
}

fn pump(client: &mut Client, ops: &mut Vec<JournalOp>) {
    if !client.session.is_connected() {
        let terms = ConnectTerms::plain(ProtocolVersion::V5, SessionExpiry::Never);
        client.session.connect(&terms, ops);
    }
    let mut packets = Vec::new();
    client.session.pump(Instant::now(), 500, &mut packets, ops);
    client.in_flight.extend(packets.into_iter().map(|packet| match packet {
        Outgoing::Publish(publish) => (publish.packet_id.unwrap(), publish.qos, false),
        Outgoing::Pubrel { packet_id } => (packet_id, QoS::ExactlyOnce, true),
    }));
}

fn acknowledge(client: &mut Client, ops: &mut Vec<JournalOp>) {
    if client.in_flight.is_empty() {
        return;
    }
    match client.in_flight.remove(0) {
        (id, QoS::ExactlyOnce, false) => {
            client.session.on_pubrec(id, 0.into(), ops);
            client.in_flight.push((id, QoS::ExactlyOnce, true));
        }
        (id, QoS::ExactlyOnce, true) => drop(client.session.on_pubcomp(id, ops)),
        (id, ..) => drop(client.session.on_puback(id, ops)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn any_crash_recovers_sessions_as_last_written(acts in prop::collection::vec(act(), 1..150)) {
        let mut world = World::new();
        acts.iter().for_each(|act| world.act(act));
        world.act(&Act::Write);
        world.act(&Act::Move);
        world.act(&Act::Crash);
    }
}
