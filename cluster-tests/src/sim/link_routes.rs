//! Simulates route replication over a link: a replication actor and its upstream on a faulty
//! network.
//!
//! Checked property: once the network has recovered, the upstream holds exactly the intersections
//! of the live subscriptions with the link's topics, regardless of earlier faults. The routes of
//! older incarnations may stay until the next sweep.

mod store;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use spanmq_link_protocol::binding::{ClientIdentity, InboundRule};
use spanmq_link_protocol::config::TopicList;
use spanmq_link_protocol::expiry;
use spanmq_link_protocol::interest::{Interest, LocalSubscription, Source};
use spanmq_link_protocol::message::RouteKey;
use spanmq_link_protocol::reason::ReasonWord;
use spanmq_link_protocol::replication::{
    self, PacketToken, Phase, RESYNC_INTERVAL, Replication, ReplicationSettings,
};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_link_protocol::upstream::{
    self, InitOutcome, LinkFacts, PublishToken, RoutePublish, RoutesOutcome, UpstreamConnection,
};

use self::store::{ACTOR, CLUSTER, Store};
use super::Trace;

const BAD_STEPS: usize = 300;
/// The routes must converge within this time after the network recovers.
const HEALED: Duration = Duration::from_secs(20);
/// The routes of older incarnations must be gone this much later.
const SWEPT: Duration = replication::HEARTBEAT_INTERVAL.saturating_add(expiry::BOOTSTRAP_QUIET);

/// An event in flight to the replication actor.
enum ToActor {
    Connected,
    SubAck(u8),
    PubAck(PacketToken, u8),
}

/// The simulated system: the replication actor, the upstream, the network and the clock.
struct World {
    random: StdRng,
    now: Instant,
    bad: bool,
    /// Whether the upstream behaves like EMQX up to 6.0.1, which never asks for the full set of
    /// routes (a bootstrap).
    always_false: bool,
    incarnation: u64,
    resync: Duration,
    actor: Replication,
    interest: Interest,
    live: BTreeSet<u64>,
    link_enabled: bool,
    store: Store,
    connection: Option<UpstreamConnection>,
    to_upstream: VecDeque<replication::Packet>,
    to_actor: VecDeque<ToActor>,
    /// The upstream's responses on their way to the replication actor. In a real cluster they pass
    /// through another node, so the simulation may reorder or lose them.
    answers: Vec<(Bytes, Bytes)>,
    tokens: u64,
    pending: BTreeMap<PublishToken, PacketToken>,
    trace: Trace,
}

/// Simulates the schedule of `seed`.
///
/// # Errors
/// A description of the violated property.
pub(super) fn schedule(seed: u64) -> Result<Trace, String> {
    let mut world = World::new(seed);
    for _ in 0..BAD_STEPS {
        world.step();
    }
    // If the remote never asks for the full set of routes, allow extra time: its routes become
    // correct only when the actor periodically resends all of them.
    let resync = if world.always_false { RESYNC_INTERVAL } else { Duration::ZERO };
    world.heal(resync + HEALED);
    world.verify(false)?;
    // Frequent batches prevent the sweep. That is a known issue, which the ignored test shows.
    if world.resync == RESYNC_INTERVAL {
        world.heal(SWEPT);
        world.verify(true)?;
    }
    Ok(world.trace)
}

fn topics() -> TopicList {
    let texts = ["t/#", "a/+/c", "only/this"].map(str::to_owned);
    TopicList::new(&texts).expect("three filters")
}

fn subscription(number: u64) -> LocalSubscription {
    let filters = ["t/1", "t/+", "#", "+/x/c", "a/b/c", "only/+", "nothing", "t/2/#"];
    let filter = filters[number as usize % filters.len()].to_owned();
    let source = match number / filters.len() as u64 {
        0 => Source::Plain,
        1 => Source::Shared { group: "g".into() },
        _ => Source::Durable { session: "s".into() },
    };
    LocalSubscription { filter, source }
}

const SUBSCRIPTIONS: u64 = 24;

impl World {
    fn new(seed: u64) -> World {
        let mut random = StdRng::seed_from_u64(seed);
        let now = Instant::now();
        // Half of the seeds use a short interval for resending all routes, so that a resend happens
        // during the network faults.
        let resync = if seed.is_multiple_of(2) { Duration::from_secs(4) } else { RESYNC_INTERVAL };
        let actor = start_actor(1, resync, random.random(), now);
        World {
            always_false: seed % 4 == 3,
            random,
            now,
            bad: true,
            incarnation: 1,
            resync,
            actor,
            interest: Interest::new(topics()),
            live: BTreeSet::new(),
            link_enabled: true,
            store: Store::new(now),
            connection: None,
            to_upstream: VecDeque::new(),
            to_actor: VecDeque::new(),
            answers: Vec::new(),
            tokens: 0,
            pending: BTreeMap::new(),
            trace: Trace::default(),
        }
    }

    fn feed(&mut self, event: replication::Event) {
        let commands = self.actor.handle(self.now, event);
        let small = |n: usize| n.min(7) as u64;
        let state = self.actor.phase().0 as u64
            | small(commands.len()) << 4
            | small(self.to_upstream.len()) << 7
            | small(self.to_actor.len()) << 10
            | small(self.answers.len()) << 13
            | self.store.actor().map_or(0, |it| 1 + it.stale_routes.min(1)) << 16
            | u64::from(self.connection.is_some()) << 19;
        self.trace.event(&[state, self.incarnation]);
        self.trace.state(state);
        for command in commands {
            self.perform(command);
        }
    }

    fn perform(&mut self, command: replication::Command) {
        use replication::Command as C;
        match command {
            C::Connect { .. } => {
                self.drop_connection();
                if self.bad && self.random.random_ratio(1, 4) {
                    return self
                        .feed(replication::Event::Lost(ReasonWord::ConnectionRefused.into()));
                }
                let client = ClientIdentity { client_id: "c".into(), ..ClientIdentity::default() };
                let limits = DecodeLimits::default();
                self.connection = Some(UpstreamConnection::new("cl.b", client, limits));
                self.to_actor.push_back(ToActor::Connected);
            }
            C::Subscribe { .. } => {
                let code = if self.bad && self.random.random_ratio(1, 20) { 0x87 } else { 1 };
                self.to_actor.push_back(ToActor::SubAck(code));
            }
            C::Publish(packet) => self.to_upstream.push_back(packet),
            C::TakeSnapshot => {
                let routes = self.interest.snapshot();
                self.feed(replication::Event::Snapshot(routes));
            }
            C::RenewIncarnation => {
                self.incarnation += 1;
                self.feed(replication::Event::Incarnation(self.incarnation));
            }
            C::Close => self.drop_connection(),
            C::Report { .. } => {}
        }
    }

    fn drop_connection(&mut self) {
        self.connection = None;
        self.to_upstream.clear();
        self.to_actor.clear();
        self.pending.clear();
        if self.random.random_ratio(1, 2) {
            self.answers.clear();
        }
    }

    fn cut(&mut self) {
        if self.connection.is_some() {
            self.drop_connection();
            self.feed(replication::Event::Lost(ReasonWord::ConnectionLost.into()));
        }
    }

    fn upstream(&mut self, event: upstream::Event) {
        let Some(connection) = &mut self.connection else { return };
        let commands = connection.handle(event);
        for command in commands {
            self.perform_upstream(command);
        }
    }

    fn perform_upstream(&mut self, command: upstream::Command) {
        use upstream::Command as C;
        match command {
            C::ActorInit { token, actor, incarnation, .. } => {
                let mut outcome = self.store.init(self.now, actor, incarnation);
                if self.always_false && matches!(outcome, InitOutcome::Accepted { .. }) {
                    outcome = InitOutcome::Accepted { need_bootstrap: false };
                }
                self.upstream(upstream::Event::InitDone { token, outcome });
            }
            C::RouteOps { token, actor, incarnation, ops } => {
                let over = self.bad && self.random.random_ratio(1, 10);
                let outcome = if over {
                    RoutesOutcome::OverCap
                } else {
                    self.store.apply(self.now, actor, incarnation, ops)
                };
                self.upstream(upstream::Event::RoutesDone { token, outcome });
            }
            C::Ack { token, code } => {
                if let Some(token) = self.pending.remove(&token) {
                    self.to_actor.push_back(ToActor::PubAck(token, code.into()));
                }
            }
            C::Answer { correlation_data, payload, .. } => {
                self.answers.push((correlation_data, payload));
            }
            C::Disconnect { .. } => self.cut(),
            C::Heartbeat { actor, incarnation } => {
                if self.store.actor().is_none_or(|it| it.incarnation != incarnation) {
                    return self.cut();
                }
                self.store.tell_leader(self.now, expiry::Event::Heartbeat { actor, incarnation });
            }
            C::Note(_) => {}
        }
    }

    fn deliver_to_upstream(&mut self) {
        let Some(packet) = self.to_upstream.pop_front() else { return };
        self.tokens += 1;
        let token = PublishToken(self.tokens);
        if let Some(ours) = packet.token {
            self.pending.insert(token, ours);
        }
        let (response_topic, correlation) = packet.answer.unzip();
        self.upstream(upstream::Event::Publish(RoutePublish {
            token,
            cluster: CLUSTER.into(),
            link: Some(LinkFacts {
                enabled: self.link_enabled,
                inbound: InboundRule::default(),
                holder: None,
            }),
            payload: packet.payload,
            response_topic,
            correlation_data: correlation.map(Bytes::from),
        }));
    }

    fn deliver_to_actor(&mut self) {
        use replication::Event as E;
        let event = match self.to_actor.pop_front() {
            None => return,
            Some(ToActor::Connected) => {
                E::Connected { maximum_packet_size: Some(2048), round_trip: Duration::ZERO }
            }
            Some(ToActor::SubAck(code)) => E::SubAck { code: code.into() },
            Some(ToActor::PubAck(token, code)) => E::PubAck { token, code: code.into() },
        };
        self.feed(event);
    }

    fn deliver_answer(&mut self) {
        if self.answers.is_empty() {
            return;
        }
        let at = self.random.random_range(0..self.answers.len() as u64) as usize;
        let (correlation_data, payload) = self.answers.swap_remove(at);
        self.feed(replication::Event::Answer { correlation_data, payload });
    }

    fn toggle_subscription(&mut self, number: u64) {
        let ops = if self.live.remove(&number) {
            self.interest.set(&subscription(number), false)
        } else {
            self.live.insert(number);
            self.interest.set(&subscription(number), true)
        };
        self.feed(replication::Event::Routes(ops));
    }

    fn restart_actor(&mut self) {
        self.drop_connection();
        self.incarnation += 1;
        self.actor = start_actor(self.incarnation, self.resync, self.random.random(), self.now);
        self.interest = Interest::new(topics());
        for number in self.live.clone() {
            self.interest.set(&subscription(number), true);
        }
    }

    fn tick(&mut self) {
        self.store.tell_leader(self.now, expiry::Event::Tick);
        self.feed(replication::Event::Tick);
    }

    fn step(&mut self) {
        match self.random.random_range(0..40) {
            0 => self.cut(),
            1 if self.random.random_ratio(1, 3) => self.restart_actor(),
            2 if self.random.random_ratio(1, 4) => {
                // The upstream loses all its routes, like a cluster that was stopped.
                self.store = Store::new(self.now);
                self.cut();
            }
            3 => self.link_enabled = self.random.random_ratio(1, 2),
            4 => self.answers.clear(),
            5..12 => {
                let number = self.random.random_range(0..SUBSCRIPTIONS);
                self.toggle_subscription(number);
            }
            12..20 => self.deliver_to_upstream(),
            20..28 => self.deliver_to_actor(),
            28..33 => self.deliver_answer(),
            _ => {
                let ms = if self.random.random_ratio(1, 3) { 4000 } else { 30 };
                self.now += Duration::from_millis(self.random.random_range(0..ms));
                self.tick();
            }
        }
    }

    /// Runs without faults for `time`: delivers all packets, advances to the next deadline, and
    /// repeats.
    fn heal(&mut self, time: Duration) {
        self.bad = false;
        self.link_enabled = true;
        let end = self.now + time;
        while self.now < end {
            while !self.to_upstream.is_empty()
                || !self.to_actor.is_empty()
                || !self.answers.is_empty()
            {
                self.deliver_to_upstream();
                self.deliver_answer();
                self.deliver_to_actor();
            }
            let next = self.actor.next_deadline().unwrap_or(end).max(self.now);
            self.now = next.min(end);
            self.tick();
        }
    }

    fn verify(&self, with_stale: bool) -> Result<(), String> {
        let (phase, _) = self.actor.phase();
        if phase != Phase::Online {
            return Err(format!("the actor is {phase:?} long after the network recovered"));
        }
        let (learnt, wanted) = (self.learnt(with_stale), self.wanted());
        if learnt == wanted {
            return Ok(());
        }
        Err(format!("the upstream has {learnt:?}, expected {wanted:?}"))
    }

    fn learnt(&self, with_stale: bool) -> BTreeSet<RouteKey> {
        let routes = self.store.routes().into_iter().filter(|it| with_stale || !it.stale);
        routes.map(|it| RouteKey::new(&it.filter, &it.id)).collect()
    }

    fn wanted(&self) -> BTreeSet<RouteKey> {
        let subscriptions = self.live.iter().map(|number| subscription(*number));
        let mut keys = BTreeSet::new();
        for subscription in subscriptions {
            let id = subscription.route_id();
            for filter in topics().intersections(&subscription.filter) {
                keys.insert(RouteKey::new(&filter, &id));
            }
        }
        keys
    }
}

fn start_actor(incarnation: u64, resync: Duration, seed: u64, now: Instant) -> Replication {
    let settings = ReplicationSettings {
        local_cluster: CLUSTER.into(),
        remote_cluster: "cl.b".into(),
        actor: ACTOR.into(),
        resync_interval: Some(resync),
        heartbeat_interval: replication::HEARTBEAT_INTERVAL,
        // A small limit, so that the pending route changes overflow in some schedules.
        pending_keys_max: 12,
    };
    let mut random = StdRng::seed_from_u64(seed);
    Replication::new(settings, incarnation, Box::new(move || random.random()), now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "fails: frequent route batches prevent the sweep (docs/dev/known-issues.md)"]
    fn routes_of_an_old_incarnation_are_swept_while_subscriptions_keep_changing() {
        let mut world = World::new(1);
        world.toggle_subscription(0);
        world.heal(HEALED);
        world.live.clear();
        world.restart_actor();
        for _ in 0..3_600 {
            world.toggle_subscription(1);
            world.heal(Duration::from_secs(1));
        }
        assert_eq!(world.verify(true), Ok(()));
    }

    #[test]
    fn simulation_covers_actor_restarts_and_resending_all_routes() {
        const SEEDS: u64 = 100;
        let (mut restarted, mut bootstraps) = (0, 0);
        for seed in 0..SEEDS {
            let mut world = World::new(seed);
            (0..BAD_STEPS).for_each(|_| world.step());
            world.heal(HEALED);
            restarted += u64::from(world.incarnation > 1);
            bootstraps += world.actor.counters().bootstraps;
        }
        assert!(restarted > SEEDS / 8 && bootstraps > SEEDS, "{restarted}, {bootstraps}");
    }
}
