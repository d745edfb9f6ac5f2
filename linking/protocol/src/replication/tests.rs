use super::*;
use crate::ids::RequestId;
use crate::message::{ActorInitAck, ControlOp, InitResult, RouteKey};
use crate::reason::ReasonWord;
use crate::term::DecodeLimits;
use std::time::Instant;

mod rate_limits;
mod remote_changed;

const SECOND: Duration = Duration::from_secs(1);
const ACTOR: &str = "n1@h";

fn settings() -> ReplicationSettings {
    ReplicationSettings {
        local_cluster: "cl.a".into(),
        remote_cluster: "cl.b".into(),
        actor: ACTOR.into(),
        resync_interval: Some(RESYNC_INTERVAL),
        heartbeat_interval: HEARTBEAT_INTERVAL,
        pending_keys_max: 100,
    }
}

/// Test fixture: a replication actor with a simulated clock.
struct Rig {
    actor: Replication,
    now: Instant,
}

impl Rig {
    fn new() -> Rig {
        let now = Instant::now();
        Rig { actor: Replication::new(settings(), 1000, Box::new(|| 7), now), now }
    }

    fn feed(&mut self, event: Event) -> Vec<Command> {
        self.actor.handle(self.now, event)
    }

    fn after(&mut self, time: Duration) -> Vec<Command> {
        self.now += time;
        self.feed(Event::Tick)
    }

    /// Drives the actor until it sends its handshake, and returns that packet's token.
    fn handshake(&mut self) -> PacketToken {
        let commands = self.feed(Event::Tick);
        assert!(matches!(commands.first(), Some(Command::Connect { .. })), "{commands:?}");
        let commands = self.feed(Event::Connected {
            maximum_packet_size: Some(1 << 20),
            round_trip: Duration::ZERO,
        });
        let topic = "$LINK/cluster/resp/cl.a/n1@h".to_owned();
        assert_eq!(commands.first(), Some(&Command::Subscribe { topic }));
        token(&self.feed(Event::SubAck { code: 1.into() }))
    }

    fn answer(&mut self, result: InitResult) -> Vec<Command> {
        let correlation_data = Bytes::from(request_id());
        let payload = ActorInitAck::new(ACTOR, result).encode();
        self.feed(Event::Answer { correlation_data, payload })
    }

    fn ack(&mut self, token: PacketToken) -> Vec<Command> {
        self.feed(Event::PubAck { token, code: 0x10.into() })
    }

    /// Connects, accepts the handshake with `need_bootstrap`, and returns the resulting commands.
    fn accepted(&mut self, need_bootstrap: bool) -> Vec<Command> {
        let token = self.handshake();
        assert_eq!(self.ack(token), []);
        self.answer(InitResult::Accepted { need_bootstrap })
    }

    fn online(&mut self) {
        assert!(self.accepted(true).contains(&Command::TakeSnapshot));
        self.feed(Event::Snapshot(Vec::new()));
        assert_eq!(self.actor.phase(), (Phase::Online, None));
    }

    fn word(&self) -> Option<ReasonWord> {
        self.actor.phase().1.map(|reason| reason.word)
    }
}

fn request_id() -> String {
    RequestId::from_random(7_u64.to_be_bytes()).as_str().to_owned()
}

/// The token of the only QoS 1 packet in `commands` that is not a heartbeat.
fn token(commands: &[Command]) -> PacketToken {
    let is_heartbeat = |command: &Command| heartbeats(std::slice::from_ref(command)) == 1;
    let tokens: Vec<PacketToken> = commands
        .iter()
        .filter(|command| !is_heartbeat(command))
        .filter_map(|command| match command {
            Command::Publish(packet) => packet.token,
            _ => None,
        })
        .collect();
    assert_eq!(tokens.len(), 1, "{commands:?}");
    tokens[0]
}

/// Decodes the control operations that `commands` publish.
fn sent(commands: &[Command]) -> Vec<ControlOp> {
    commands
        .iter()
        .filter_map(|command| match command {
            Command::Publish(packet) => {
                assert_eq!(packet.topic, "$LINK/cluster/route/cl.a");
                let op = ControlOp::decode(packet.payload.clone(), DecodeLimits::default());
                Some(op.unwrap().message)
            }
            _ => None,
        })
        .collect()
}

fn routes(commands: &[Command]) -> Vec<RouteOp> {
    let batches = sent(commands).into_iter().filter_map(|op| match op {
        ControlOp::Route(batch) => Some(batch.ops),
        _ => None,
    });
    batches.flatten().collect()
}

fn heartbeats(commands: &[Command]) -> usize {
    sent(commands).iter().filter(|op| matches!(op, ControlOp::Heartbeat(_))).count()
}

fn changed(filter: &str) -> Event {
    Event::Routes(vec![RouteOp::add(filter, filter)])
}

#[test]
fn handshake_carries_incarnation_target_cluster_and_response_topic() {
    let mut rig = Rig::new();
    rig.feed(Event::Tick);
    rig.feed(Event::Connected { maximum_packet_size: None, round_trip: Duration::ZERO });
    let commands = rig.feed(Event::SubAck { code: 1.into() });
    let Some(Command::Publish(packet)) = commands.first() else { panic!("{commands:?}") };
    let topic = "$LINK/cluster/resp/cl.a/n1@h".to_owned();
    assert_eq!(packet.answer, Some((topic, request_id())));
    let ControlOp::ActorInit(init) = &sent(&commands)[0] else { panic!("{commands:?}") };
    assert_eq!((init.incarnation, init.target_cluster.as_str()), (1000, "cl.b"));
}

#[test]
fn response_and_puback_complete_the_handshake_in_either_order() {
    let mut rig = Rig::new();
    assert!(rig.accepted(true).contains(&Command::TakeSnapshot));

    let mut rig = Rig::new();
    let token = rig.handshake();
    assert_eq!(rig.answer(InitResult::Accepted { need_bootstrap: true }), []);
    assert!(rig.ack(token).contains(&Command::TakeSnapshot));
}

#[test]
fn response_with_other_correlation_data_is_ignored() {
    let mut rig = Rig::new();
    let token = rig.handshake();
    rig.ack(token);
    let result = InitResult::Refused { reason: "unknown_cluster".into() };
    let payload = ActorInitAck::new(ACTOR, result).encode();
    let correlation_data = Bytes::from_static(b"0123456789abcdef");
    assert_eq!(rig.feed(Event::Answer { correlation_data, payload }), []);
}

#[test]
fn first_accepted_handshake_always_starts_a_bootstrap() {
    let mut rig = Rig::new();
    assert!(rig.accepted(false).contains(&Command::TakeSnapshot));
}

#[test]
fn a_bootstrap_sends_all_routes_and_then_the_actor_is_online() {
    let mut rig = Rig::new();
    rig.accepted(true);
    let commands = rig.feed(Event::Snapshot(vec![RouteKey::new("t/1", "t/+")]));
    assert_eq!(routes(&commands), [RouteOp::add("t/1", "t/+")]);
    assert_eq!(rig.actor.phase().0, Phase::Bootstrapping);
    let commands = rig.ack(token(&commands));
    assert_eq!(rig.actor.phase(), (Phase::Online, None));
    assert_eq!(heartbeats(&commands), 1);
    assert_eq!(rig.actor.counters().bootstraps, 1);
    assert_eq!(rig.actor.counters().sent_adds, 1);
}

#[test]
fn empty_route_snapshot_sends_no_batch() {
    let mut rig = Rig::new();
    rig.accepted(true);
    let commands = rig.feed(Event::Snapshot(Vec::new()));
    assert_eq!(routes(&commands), []);
    assert_eq!(rig.actor.counters().batches, 0);
}

#[test]
fn large_route_bootstrap_sends_one_batch_per_puback_and_still_sends_heartbeats() {
    let mut rig = Rig::new();
    rig.accepted(true);
    let all = (0..9000).map(|n| RouteKey::new(&format!("t/{n}"), "#")).collect();
    let first = rig.feed(Event::Snapshot(all));
    assert_eq!(routes(&first).len(), 4000);
    assert_eq!(heartbeats(&rig.after(HEARTBEAT_INTERVAL)), 1);
    let second = rig.ack(token(&first));
    assert_eq!(routes(&second).len(), 4000);
    let third = rig.ack(token(&second));
    assert_eq!(routes(&third).len(), 1000);
    rig.ack(token(&third));
    assert_eq!(rig.actor.phase().0, Phase::Online);
    assert_eq!(rig.actor.counters().sent_adds, 9000);
}

#[test]
fn route_changes_are_batched_for_10_ms_with_one_batch_in_flight() {
    let mut rig = Rig::new();
    rig.online();
    assert_eq!(rig.feed(changed("a")), []);
    assert_eq!(rig.feed(changed("b")), []);
    assert_eq!(rig.actor.next_deadline(), Some(rig.now + Duration::from_millis(10)));
    let commands = rig.after(Duration::from_millis(10));
    assert_eq!(routes(&commands), [RouteOp::add("a", "a"), RouteOp::add("b", "b")]);
    rig.feed(changed("c"));
    assert_eq!(rig.after(SECOND), []);
    let commands = rig.ack(token(&commands));
    assert_eq!(routes(&commands), [RouteOp::add("c", "c")]);
    assert_eq!(rig.actor.counters().batches, 2);
}

#[test]
fn route_changes_during_a_bootstrap_are_sent_after_it() {
    let mut rig = Rig::new();
    rig.accepted(true);
    let first = rig.feed(Event::Snapshot(vec![RouteKey::new("a", "a")]));
    assert_eq!(rig.feed(Event::Routes(vec![RouteOp::delete("a", "a")])), []);
    let commands = rig.ack(token(&first));
    assert_eq!(routes(&commands), [RouteOp::delete("a", "a")]);
}

#[test]
fn route_changes_are_not_queued_before_the_first_bootstrap_begins() {
    let mut rig = Rig::new();
    rig.feed(changed("a"));
    assert_eq!(rig.actor.counters().pending, 0);
    rig.accepted(true);
    rig.feed(changed("b"));
    assert_eq!(rig.actor.counters().pending, 1, "the snapshot was taken before this change");
}

#[test]
fn quick_reconnect_sends_only_pending_route_changes() {
    let mut rig = Rig::new();
    rig.online();
    rig.feed(changed("a"));
    let commands = rig.after(Duration::from_millis(10));
    assert_eq!(routes(&commands).len(), 1);
    rig.feed(Event::Lost(ReasonWord::ConnectionLost.into()));
    rig.feed(Event::Routes(vec![RouteOp::delete("b", "b")]));
    rig.now += 5 * SECOND;
    let commands = rig.accepted(false);
    assert!(!commands.contains(&Command::TakeSnapshot));
    assert_eq!(routes(&commands), [RouteOp::add("a", "a"), RouteOp::delete("b", "b")]);
}

#[test]
fn interrupted_bootstrap_restarts_after_reconnect() {
    let mut rig = Rig::new();
    rig.accepted(true);
    rig.feed(Event::Snapshot(vec![RouteKey::new("a", "a")]));
    rig.feed(Event::Lost(ReasonWord::ConnectionLost.into()));
    rig.now += 5 * SECOND;
    assert!(rig.accepted(false).contains(&Command::TakeSnapshot));
}

#[test]
fn reconnect_after_10_s_of_silence_resends_all_routes_even_if_not_requested() {
    let mut rig = Rig::new();
    rig.online();
    rig.now += 11 * SECOND;
    rig.feed(Event::Lost(ReasonWord::ConnectionLost.into()));
    rig.now += SECOND;
    assert!(rig.accepted(false).contains(&Command::TakeSnapshot));
}

#[test]
fn heartbeats_flow_every_ten_seconds_while_online() {
    let mut rig = Rig::new();
    rig.online();
    assert_eq!(heartbeats(&rig.after(9 * SECOND)), 0);
    assert_eq!(heartbeats(&rig.after(SECOND)), 1);
    assert_eq!(heartbeats(&rig.after(10 * SECOND)), 1);
}

#[test]
fn periodic_resync_resends_all_routes_and_stays_online() {
    let mut rig = Rig::new();
    rig.online();
    let commands = rig.after(RESYNC_INTERVAL);
    assert!(commands.contains(&Command::TakeSnapshot));
    assert_eq!(rig.actor.phase().0, Phase::Online);
    let commands = rig.feed(Event::Snapshot(vec![RouteKey::new("a", "a")]));
    rig.ack(token(&commands));
    assert!(!rig.after(SECOND).contains(&Command::TakeSnapshot));
    assert_eq!(rig.actor.counters().bootstraps, 2);
}

#[test]
fn interrupted_periodic_resend_of_all_routes_restarts_after_reconnect() {
    let mut rig = Rig::new();
    rig.online();
    rig.feed(changed("a"));
    rig.now += RESYNC_INTERVAL - Duration::from_millis(1);
    let commands = rig.feed(Event::Tick);
    rig.ack(token(&commands));
    rig.feed(changed("b"));
    // The periodic resend of all routes is due before change "b" is sent, so expect a snapshot of
    // the routes instead of a batch.
    let commands = rig.after(Duration::from_millis(1));
    assert!(commands.contains(&Command::TakeSnapshot), "{commands:?}");
    rig.feed(Event::Lost(ReasonWord::ConnectionLost.into()));
    rig.now += 5 * SECOND;
    assert!(rig.accepted(false).contains(&Command::TakeSnapshot));
}

#[test]
fn refused_handshake_shows_its_reason_and_retries_within_5_seconds() {
    for (text, word) in [
        ("unknown_cluster", ReasonWord::UnknownCluster),
        ("bad_remote_cluster_link_name", ReasonWord::BadRemoteClusterName),
        ("cluster_link_disabled", ReasonWord::LinkDisabledAtRemote),
    ] {
        let mut rig = Rig::new();
        rig.handshake();
        let commands = rig.answer(InitResult::Refused { reason: text.into() });
        assert_eq!(commands.first(), Some(&Command::Close));
        assert_eq!(rig.actor.phase().0, Phase::Rejected);
        assert_eq!(rig.word(), Some(word));
        let retry = rig.actor.next_deadline().unwrap() - rig.now;
        assert!(retry <= 5 * SECOND && retry >= 4 * SECOND, "{retry:?}");
        rig.now += retry;
        rig.online();
    }
}

#[test]
fn inbound_handshake_triggers_an_early_reconnect_only_if_ours_was_refused() {
    let mut rig = Rig::new();
    rig.handshake();
    rig.answer(InitResult::Refused { reason: "unknown_cluster".into() });
    assert_eq!(rig.feed(Event::RemoteSpoke), []);
    let soon = rig.after(Duration::from_millis(500));
    assert!(matches!(soon[..], [Command::Connect { .. }, ..]), "{soon:?}");
    let lost = Reason::new(ReasonWord::ConnectionRefused);
    rig.feed(Event::Lost(lost));
    rig.feed(Event::RemoteSpoke);
    assert_eq!(rig.after(Duration::from_millis(500)), [], "no early retry after a network error");
}

#[test]
fn failure_reason_stays_visible_during_the_next_attempt() {
    let mut rig = Rig::new();
    rig.feed(Event::Tick);
    rig.feed(Event::Lost(ReasonWord::ConnectionRefused.into()));
    rig.now += 5 * SECOND;
    rig.feed(Event::Tick);
    assert_eq!(rig.actor.phase().0, Phase::Connecting);
    assert_eq!(rig.word(), Some(ReasonWord::ConnectionRefused));
}

#[test]
fn refused_subscription_to_the_handshake_response_topic_is_reported_at_once() {
    let mut rig = Rig::new();
    rig.feed(Event::Tick);
    rig.feed(Event::Connected { maximum_packet_size: None, round_trip: Duration::ZERO });
    assert!(rig.feed(Event::SubAck { code: 0x87.into() }).contains(&Command::Close));
    assert_eq!(rig.word(), Some(ReasonWord::RespSubscriptionDenied));
}

#[test]
fn a_handshake_refused_by_access_rules_is_reported_at_once() {
    let mut rig = Rig::new();
    let token = rig.handshake();
    assert!(rig.feed(Event::PubAck { token, code: 0x87.into() }).contains(&Command::Close));
    assert_eq!(rig.word(), Some(ReasonWord::AclDenied));
    assert_eq!(rig.actor.phase().0, Phase::Rejected);
}

#[test]
fn unanswered_handshake_and_batch_time_out() {
    let mut rig = Rig::new();
    rig.handshake();
    assert!(rig.after(ANSWER_LIMIT).contains(&Command::Close));
    assert_eq!(rig.word(), Some(ReasonWord::HandshakeTimeout));

    let mut rig = Rig::new();
    rig.accepted(true);
    rig.feed(Event::Snapshot(vec![RouteKey::new("a", "a")]));
    assert!(rig.after(BATCH_ACK_LIMIT).contains(&Command::Close));
    assert_eq!(rig.word(), Some(ReasonWord::BatchTimeout));
}

#[test]
fn refused_route_batch_is_retried_after_500_ms_or_with_the_next_route_change() {
    let refused = |token| Event::PubAck { token, code: 0x97.into() };
    let mut rig = Rig::new();
    rig.online();
    rig.feed(Event::RemoteIsSpanmq);
    rig.feed(changed("a"));
    let commands = rig.after(Duration::from_millis(10));
    assert_eq!(rig.feed(refused(token(&commands))), []);
    assert_eq!(rig.after(Duration::from_millis(499)), []);
    let commands = rig.after(Duration::from_millis(1));
    assert_eq!(routes(&commands).len(), 1);

    assert_eq!(rig.feed(refused(token(&commands))), []);
    rig.feed(changed("b"));
    assert_eq!(rig.after(Duration::from_millis(199)), []);
    let commands = rig.after(Duration::from_millis(1));
    assert_eq!(routes(&commands).len(), 2);
    assert!(rig.feed(refused(token(&commands))).contains(&Command::Close), "the third in a row");
}

#[test]
fn too_many_unsent_route_changes_make_the_actor_reconnect_with_a_new_incarnation() {
    let mut rig = Rig::new();
    rig.online();
    rig.feed(Event::Lost(ReasonWord::ConnectionLost.into()));
    let many = (0..101).map(|n| RouteOp::delete(&format!("t/{n}"), "x")).collect();
    let commands = rig.feed(Event::Routes(many));
    assert!(commands.contains(&Command::RenewIncarnation));
    assert_eq!(rig.word(), Some(ReasonWord::SyncOverflow));
    assert_eq!(rig.actor.next_deadline(), None);
    assert_eq!(rig.actor.counters().pending, 0);
    assert_eq!(rig.after(60 * SECOND), [], "without an incarnation nothing connects");
    let commands = rig.feed(Event::Incarnation(2000));
    assert!(matches!(commands.first(), Some(Command::Connect { .. })));
    rig.feed(Event::Connected { maximum_packet_size: None, round_trip: Duration::ZERO });
    let commands = rig.feed(Event::SubAck { code: 0.into() });
    let ControlOp::ActorInit(init) = &sent(&commands)[0] else { panic!("{commands:?}") };
    assert_eq!(init.incarnation, 2000);
}

#[test]
fn invalid_handshake_response_is_a_protocol_error() {
    for payload in [Bytes::from_static(b"garbage"), {
        let result = InitResult::Accepted { need_bootstrap: true };
        ActorInitAck::new("other@h", result).encode()
    }] {
        let mut rig = Rig::new();
        rig.handshake();
        let correlation_data = Bytes::from(request_id());
        let commands = rig.feed(Event::Answer { correlation_data, payload });
        assert!(commands.contains(&Command::Close));
        assert_eq!(rig.word(), Some(ReasonWord::ProtocolError));
    }
}

#[test]
fn stopped_actor_ignores_all_events() {
    let mut rig = Rig::new();
    rig.online();
    assert!(rig.feed(Event::Stop).contains(&Command::Close));
    assert_eq!(rig.actor.phase().0, Phase::Disabled);
    for event in [Event::Tick, changed("a"), Event::Lost(ReasonWord::ConnectionLost.into())] {
        assert_eq!(rig.feed(event), []);
    }
    assert_eq!(rig.actor.next_deadline(), None);
}

#[test]
fn handshake_does_not_time_out_while_the_connection_makes_progress() {
    let mut rig = Rig::new();
    rig.handshake();
    for _ in 0..600 {
        rig.feed(Event::Progress(crate::line::Progress { read_until: None }));
        assert!(!rig.after(SECOND).contains(&Command::Close));
    }
    assert!(rig.after(ANSWER_LIMIT).contains(&Command::Close));
}
