mod state_topic;
mod strict_remotes;

use std::time::{Duration, Instant};

use proptest::prelude::*;
use serde_json::{Value, json};
use spanmq_topic::{intersect, is_subset};

use super::*;
use crate::config::{LinkConfig, ParseContext, merge, parse_create};
use crate::message::{Qos, Sender};
use crate::reason::ReasonWord;

pub(crate) fn link(more: Value) -> LinkConfig {
    let mut body = json!({ "name": "hub", "protocol": "mqtt", "server": "hub", "topics": ["t/#"] });
    merge(&mut body, &more);
    parse_create(&body, ParseContext { local_cluster: "us" }).unwrap()
}

pub(crate) fn record(number: u8) -> MessageRecord {
    MessageRecord {
        id: [number; 16],
        qos: Qos::AtLeastOnce,
        from: Sender::Client("c".into()),
        retain: false,
        dup: false,
        topic: "up".into(),
        payload: vec![number].into(),
        timestamp_ms: 0,
        publisher: Default::default(),
        properties: Default::default(),
    }
}

fn offered(record: MessageRecord) -> Offered {
    Offered { record, expires_at: None, class: Default::default() }
}

/// Test fixture: a link's state machine, and a simulated remote that responds to every
/// subscription.
struct Rig {
    machine: Session,
    now: Instant,
    remote: Remote,
    /// The remote's response to a filter: a SUBACK reason code, or the reason for a disconnect.
    acl: fn(&str) -> Result<u8, ReasonWord>,
    logins: u32,
    recorded: Filters,
    subscribed: Filters,
    /// Filters that the subscriptions must cover at all times; checked after each command.
    needed: Vec<TopicFilter>,
    /// The ID of the current test batch (a stream), and the number of messages in it that were
    /// passed to the link.
    stream: (u64, u64),
}

impl Rig {
    fn new(change: impl FnOnce(&mut Remote)) -> Self {
        let (now, mut remote) = (Instant::now(), Remote::unlimited(Variant::V5, true));
        change(&mut remote);
        let mut rig = Self {
            machine: Self::machine(Filters::new(), now, 4),
            now,
            remote,
            acl: |_| Ok(1),
            logins: 0,
            recorded: Filters::new(),
            subscribed: Filters::new(),
            needed: Vec::new(),
            stream: (0, 0),
        };
        rig.want([""; 0]);
        rig.wait(0);
        rig
    }

    fn machine(recorded: Filters, now: Instant, max_subscriptions: u32) -> Session {
        let link = link(json!({ "mqtt": { "max_subscriptions": max_subscriptions } }));
        Session::new(link.into(), recorded, Box::new(|| 0), now)
    }

    fn want(&mut self, filters: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Command> {
        let filters = filters.into_iter().map(|it| TopicFilter::new(it.as_ref()).unwrap());
        self.step(Event::Wanted(self.now, Some(filters.collect())))
    }

    fn wait(&mut self, seconds: u64) -> Vec<Command> {
        self.now += Duration::from_secs(seconds);
        self.step(Event::Tick)
    }

    fn covers(&self, filters: &[TopicFilter]) -> bool {
        filters.iter().all(|filter| self.subscribed.iter().any(|wide| is_subset(filter, wide)))
    }

    fn subscribe(&mut self, id: NonZeroU16, filters: Vec<String>) -> Event {
        match filters.iter().map(|filter| (self.acl)(filter)).collect::<Result<Vec<_>, _>>() {
            Ok(codes) => {
                let granted = filters.into_iter().zip(&codes).filter(|(_, code)| **code < 0x80);
                self.subscribed.extend(granted.map(|(filter, _)| filter));
                Event::Answered { id, codes: codes.into_iter().map(Into::into).collect() }
            }
            Err(word) => Event::Lost(word.into()),
        }
    }

    fn step(&mut self, event: Event) -> Vec<Command> {
        let mut commands = self.machine.handle(self.now, event);
        for command in commands.clone() {
            let answer = match command {
                Command::Connect => {
                    self.logins += 1;
                    Event::Connected(self.remote)
                }
                Command::Ping => Event::Pong,
                Command::Record(filters) => {
                    self.recorded.clone_from(&filters);
                    Event::Recorded(filters)
                }
                Command::Subscribe { id, filters } => self.subscribe(id, filters),
                Command::Unsubscribe { id, filters } => {
                    self.subscribed.retain(|it| !filters.contains(it));
                    Event::Answered { id, codes: Vec::new() }
                }
                _ => continue,
            };
            assert!(self.subscribed.is_subset(&self.recorded) && self.covers(&self.needed));
            let is_lost = matches!(answer, Event::Lost(_));
            commands.extend(self.step(answer));
            if is_lost {
                break;
            }
        }
        commands
    }

    /// Passes `records` to the link's state machine for sending, under a new stream ID. Returns the
    /// packet ID and first payload byte of each message that is sent immediately.
    fn offer_records(&mut self, records: Vec<MessageRecord>) -> Vec<(NonZeroU16, u8)> {
        self.stream = (self.stream.0 + 1, records.len() as u64);
        let messages = records.into_iter().map(|record| Some(offered(record)));
        let (stream, messages) = (self.stream.0, messages.collect());
        self.machine.offer(Offer { node: 1, stream, first: 0, messages });
        let sent = self.step(Event::Line { send_capacity: usize::MAX, departed: 0 }).into_iter();
        sent.filter_map(|command| match command {
            Command::Publish { id, record, .. } => Some((id?, record.payload[0])),
            _ => None,
        })
        .collect()
    }

    fn offer(&mut self, count: u8) -> Vec<NonZeroU16> {
        let sent = self.offer_records((0..count).map(record).collect());
        sent.into_iter().map(|(id, _)| id).collect()
    }

    /// Returns each message's result since the last call, or `None` if it has no new result.
    fn results(&mut self) -> Vec<Option<SendResult>> {
        let (stream, first) = self.stream;
        let mut receipt = self.machine.offer(Offer { node: 1, stream, first, messages: vec![] });
        self.machine.collect(1, Allowance { unsent_bytes: 100, volume: None }, &mut receipt);
        let of = |number| receipt.results.iter().find(|it| it.0 == number).map(|it| it.1);
        (0..first).map(of).collect()
    }

    /// Applies `event`, which ends the connection, and returns the results. Then lets the link
    /// reconnect.
    fn results_after(&mut self, event: Event) -> Vec<Option<SendResult>> {
        self.step(event);
        let results = self.results();
        self.wait(1);
        results
    }
}

proptest! {
    #[test]
    fn remote_subscriptions_cover_wanted_filters_without_gaps_or_overlaps_after_failover(
        steps in prop::collection::vec((prop::collection::vec("t(/[abc+]){1,3}(/#)?", 0..8), any::<bool>()), 1..6),
    ) {
        let mut rig = Rig::new(|_| {});
        for (wanted, moves) in steps {
            let wanted: Vec<_> = wanted.into_iter().map(|it| TopicFilter::new(it).unwrap()).collect();
            if moves {
                rig.machine = Rig::machine(rig.recorded.clone(), rig.now, 4);
                rig.wait(0);
            }
            rig.needed.retain(|old| wanted.iter().any(|new| is_subset(old, new)));
            rig.step(Event::Wanted(rig.now, Some(wanted.clone())));
            prop_assert!(rig.covers(&wanted) && rig.subscribed.len() <= wanted.len().min(4));
            let all = &rig.subscribed;
            prop_assert!(all.iter().all(|a| all.iter().all(|b| a == b || intersect(a, b).is_none())));
            rig.needed = wanted;
        }
    }
}

#[test]
fn message_held_back_by_receive_maximum_is_reported_unsent_on_disconnect() {
    let mut rig = Rig::new(|remote| remote.receive_maximum = Some(2));
    let ids = rig.offer(4);
    assert_eq!(ids.len(), 2);
    rig.step(Event::PubAck { id: ids[1], code: 0.into() });
    let results = rig.results_after(Event::Lost(ReasonWord::ConnectionLost.into()));
    assert_eq!(results, [None, Some(SendResult::Code(0.into())), None, Some(SendResult::Unsent)]);
}

#[test]
fn message_is_blamed_only_if_it_repeatedly_causes_a_disconnect() {
    let mut rig = Rig::new(|_| {});
    let mut round = |word: ReasonWord, after_s| {
        rig.offer(2);
        rig.wait(after_s);
        rig.results_after(Event::Lost(word.into()))
    };
    for _ in 0..20 {
        assert_eq!(round(ReasonWord::ServerBusy, 0)[0], None);
        assert_eq!(round(ReasonWord::ConnectionLost, 5)[0], None);
    }
    for _ in 1..outbox::HANGUPS_MAX {
        assert_eq!(round(ReasonWord::ConnectionLost, 0), [None, Some(SendResult::Unsent)]);
    }
    let blamed = [SendResult::HungUp, SendResult::Unsent].map(Some);
    assert_eq!(round(ReasonWord::ConnectionLost, 0), blamed);
}

#[test]
fn only_repeated_unspecific_errors_make_the_link_reconnect() {
    for (code, logins) in [(0x97, 1), (0x87, 1), (0x83, 3)] {
        let mut rig = Rig::new(|_| {});
        for _ in 0..6 {
            let id = rig.offer(1)[0];
            let results = rig.results_after(Event::PubAck { id, code: code.into() });
            assert_eq!(results, [Some(SendResult::Code(code.into()))]);
        }
        assert_eq!(rig.logins, logins, "{code:#x}");
    }
}

#[test]
fn message_does_not_time_out_while_the_connection_makes_progress() {
    let mut rig = Rig::new(|_| {});
    rig.offer(1);
    for _ in 0..600 {
        rig.step(Event::Progress(Progress { read_until: None }));
        assert!(!rig.wait(1).contains(&Command::Close));
    }
    assert!(rig.wait(30).contains(&Command::Close));
}

#[test]
fn qos_0_message_succeeds_once_tcp_acknowledges_it() {
    let mut rig = Rig::new(|_| {});
    let at_most_once = |number| MessageRecord { qos: Qos::AtMostOnce, ..record(number) };
    rig.offer_records((0..2).map(at_most_once).collect());
    assert_eq!(rig.results(), [None, None]);
    rig.step(Event::Line { send_capacity: 0, departed: 1 });
    assert_eq!(rig.results(), [Some(SendResult::Code(0.into())), None]);
}

#[test]
fn message_that_expires_while_queued_is_not_sent() {
    let mut rig = Rig::new(|_| {});
    let expires_at = Some(rig.now + Duration::from_secs(2));
    let messages = vec![Some(Offered { expires_at, ..offered(record(0)) })];
    rig.machine.offer(Offer { node: 1, stream: 1, first: 0, messages });
    rig.stream = (1, 1);
    rig.wait(2);
    assert_eq!(rig.step(Event::Line { send_capacity: 1_000, departed: 0 }), []);
    assert_eq!(rig.results(), [Some(SendResult::Expired)]);
}

#[test]
fn filter_awaiting_a_local_suback_is_subscribed_at_the_remote_before_its_route_exists() {
    let mut rig = Rig::new(|_| {});
    let filters = || vec![TopicFilter::new("t/reply").unwrap()];
    assert!(!rig.machine.confirm(rig.now, filters()));
    rig.wait(0);
    assert!(rig.machine.confirm(rig.now, filters()) && rig.covers(&filters()));
    rig.wait(1);
    rig.want([""; 0]);
    assert_eq!(rig.subscribed, Filters::new());
}

#[test]
fn filter_that_arrives_during_an_unsubscribe_waits_for_only_one_record() {
    let mut rig = Rig::new(|_| {});
    rig.want(["t/old"]);
    let commands = rig.machine.handle(rig.now, Event::Wanted(rig.now, Some(Vec::new())));
    let [Command::Unsubscribe { id, .. }] = commands[..] else { panic!("{commands:?}") };
    rig.subscribed.clear();
    assert!(!rig.machine.confirm(rig.now, vec![TopicFilter::new("t/new").unwrap()]));
    let mut commands = rig.step(Event::Answered { id, codes: Vec::new() });
    commands.extend(rig.wait(0));
    assert_eq!(commands.iter().filter(|it| matches!(it, Command::Record(_))).count(), 1);
    assert_eq!(rig.recorded, Filters::from(["t/new".to_owned()]));
    assert_eq!(rig.subscribed, rig.recorded);
}

#[test]
fn higher_priority_messages_from_any_node_are_admitted_and_sent_first() {
    let mut rig = Rig::new(|_| {});
    let mut offer = |node, messages: &[(u8, u8)]| {
        let messages = messages.iter().map(|&(number, priority)| {
            Some(Offered {
                class: ClassTag { priority, ..ClassTag::default() },
                ..offered(record(number))
            })
        });
        let offer = Offer { node, stream: 1, first: 0, messages: messages.collect() };
        let mut receipt = rig.machine.offer(offer);
        rig.machine.collect(node, Allowance { unsent_bytes: 20, volume: Some(50) }, &mut receipt);
        receipt
    };
    // Each message uses 11 bytes of the limits above (20 unsent bytes, 50 bytes of volume).
    let receipt = offer(1, &[(1, 1), (2, 1), (3, 9)]);
    assert_eq!((receipt.room[1], receipt.room[2], receipt.volume), (0, 9, Some(17)));
    offer(2, &[(4, 5), (5, 5)]);
    assert_eq!(sent_numbers(&mut rig), [3, 4, 5, 1, 2]);
}

#[test]
fn new_live_first_messages_overtake_the_backlog_of_another_node() {
    let mut rig = Rig::new(|_| {});
    for (node, numbers, is_deferred) in [(1, [1, 2], true), (2, [3, 4], false)] {
        let class = ClassTag { position: Some(0), priority: 3, is_deferred };
        let messages = numbers.map(|it| Some(Offered { class, ..offered(record(it)) })).into();
        rig.machine.offer(Offer { node, stream: 1, first: 0, messages });
    }
    assert_eq!(sent_numbers(&mut rig), [3, 4, 1, 2]);
}

fn sent_numbers(rig: &mut Rig) -> Vec<u8> {
    let sent = rig.step(Event::Line { send_capacity: usize::MAX, departed: 0 }).into_iter();
    let numbers = sent.filter_map(|command| match command {
        Command::Publish { record, .. } => Some(record.payload[0]),
        _ => None,
    });
    numbers.collect()
}
