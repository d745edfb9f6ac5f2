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

/// A machine, and a remote that grants every subscription.
struct Rig {
    machine: Session,
    now: Instant,
    remote: Remote,
    recorded: Filters,
    subscribed: Filters,
    /// Must be covered at every moment.
    needed: Vec<TopicFilter>,
}

impl Rig {
    fn new(change: impl FnOnce(&mut Remote)) -> Self {
        let (now, mut remote) = (Instant::now(), Remote::unlimited(Variant::V5, true));
        change(&mut remote);
        let machine = Self::machine(Filters::new(), now);
        let mut rig = Self {
            machine,
            now,
            remote,
            recorded: Filters::new(),
            subscribed: Filters::new(),
            needed: Vec::new(),
        };
        rig.step(Event::Wanted(Vec::new()));
        rig.wait(0);
        rig
    }

    fn machine(recorded: Filters, now: Instant) -> Session {
        Session::new(
            link(json!({ "mqtt": { "max_subscriptions": 4 } })).into(),
            recorded,
            Box::new(|| 0),
            now,
        )
    }

    fn wait(&mut self, seconds: u64) -> Vec<Command> {
        self.now += Duration::from_secs(seconds);
        self.step(Event::Tick)
    }

    fn covers(&self, filters: &[TopicFilter]) -> bool {
        filters.iter().all(|filter| self.subscribed.iter().any(|wide| is_subset(filter, wide)))
    }

    fn step(&mut self, event: Event) -> Vec<Command> {
        let mut commands = self.machine.handle(self.now, event);
        for command in commands.clone() {
            let answer = match command {
                Command::Connect => Event::Connected(self.remote),
                Command::Ping => Event::Pong,
                Command::Record(filters) => {
                    self.recorded.clone_from(&filters);
                    Event::Recorded(filters)
                }
                Command::Subscribe { id, filters } => {
                    self.subscribed.extend(filters);
                    Event::Answered { id, codes: vec![1; FILTERS_PER_PACKET] }
                }
                Command::Unsubscribe { id, filters } => {
                    self.subscribed.retain(|it| !filters.contains(it));
                    Event::Answered { id, codes: Vec::new() }
                }
                _ => continue,
            };
            assert!(self.subscribed.is_subset(&self.recorded) && self.covers(&self.needed));
            commands.extend(self.step(answer));
        }
        commands
    }

    /// The packet ids of what is sent at once.
    fn offer(&mut self, count: u8) -> Vec<NonZeroU16> {
        let commands =
            self.step(Event::Offered { batch: 1, records: (0..count).map(record).collect() });
        commands
            .iter()
            .filter_map(|it| if let Command::Publish { id, .. } = it { *id } else { None })
            .collect()
    }

    fn fates(&mut self, event: Event) -> Vec<SendResult> {
        let Some(Command::Return { fates, .. }) = self.step(event).pop() else {
            panic!("no batch was returned")
        };
        self.wait(1);
        fates
    }
}

proptest! {
    #[test]
    fn subscriptions_follow_demand_without_gaps_or_overlaps_across_moves(
        steps in prop::collection::vec((prop::collection::vec("t(/[abc+]){1,3}(/#)?", 0..8), any::<bool>()), 1..6),
    ) {
        let mut rig = Rig::new(|_| {});
        for (wanted, moves) in steps {
            let wanted: Vec<_> = wanted.into_iter().map(|it| TopicFilter::new(it).unwrap()).collect();
            if moves {
                rig.machine = Rig::machine(rig.recorded.clone(), rig.now);
                rig.wait(0);
            }
            rig.needed.retain(|old| wanted.iter().any(|new| is_subset(old, new)));
            rig.step(Event::Wanted(wanted.clone()));
            prop_assert!(rig.covers(&wanted) && rig.subscribed.len() <= wanted.len().min(4));
            let all = &rig.subscribed;
            prop_assert!(all.iter().all(|a| all.iter().all(|b| a == b || intersect(a, b).is_none())));
            rig.needed = wanted;
        }
    }
}

#[test]
fn no_more_is_under_way_than_the_remote_allows_and_a_loss_returns_the_rest() {
    let mut rig = Rig::new(|remote| remote.receive_maximum = Some(2));
    let ids = rig.offer(4);
    assert_eq!(ids.len(), 2);
    rig.step(Event::PubAck { id: ids[1], code: 0 });
    let fates = rig.fates(Event::Lost(ReasonWord::ConnectionLost.into()));
    assert_eq!(
        fates,
        [SendResult::Unconfirmed, SendResult::Code(0), SendResult::Unconfirmed, SendResult::Unsent]
    );
}

#[test]
fn only_a_message_that_the_remote_keeps_hanging_up_on_is_given_up() {
    let mut rig = Rig::new(|_| {});
    let mut round = |word: ReasonWord, after_s| {
        rig.offer(2);
        rig.wait(after_s);
        rig.fates(Event::Lost(word.into()))
    };
    for _ in 0..20 {
        assert_eq!(round(ReasonWord::ServerBusy, 0)[0], SendResult::Unconfirmed);
        assert_eq!(round(ReasonWord::ConnectionLost, 5)[0], SendResult::Unconfirmed);
    }
    for _ in 1..outbox::HANGUPS_MAX {
        assert_eq!(
            round(ReasonWord::ConnectionLost, 0),
            [SendResult::Unconfirmed, SendResult::Unsent]
        );
    }
    assert_eq!(round(ReasonWord::ConnectionLost, 0), [SendResult::Code(0x80), SendResult::Unsent]);
}

#[test]
fn a_refusal_that_may_pass_is_retried_for_a_while() {
    let mut rig = Rig::new(|_| {});
    for attempt in 1..=outbox::REFUSALS_MAX {
        let id = rig.offer(1)[0];
        let fate = if attempt < outbox::REFUSALS_MAX {
            SendResult::Unconfirmed
        } else {
            SendResult::Code(0x83)
        };
        assert_eq!(rig.fates(Event::PubAck { id, code: 0x83 }), [fate]);
    }
}

#[test]
fn the_keepalive_of_the_remote_overrules_a_longer_one() {
    assert_eq!(Rig::new(|remote| remote.keepalive_s = Some(10)).wait(5), [Command::Ping]);
    assert_eq!(Rig::new(|_| {}).wait(5), []);
}

#[test]
fn a_message_waits_for_as_long_as_the_remote_is_out_of_quota() {
    let mut rig = Rig::new(|_| {});
    for _ in 0..outbox::REFUSALS_MAX * 3 {
        let id = rig.offer(1)[0];
        assert_eq!(rig.fates(Event::PubAck { id, code: 0x97 }), [SendResult::Unconfirmed]);
    }
}
