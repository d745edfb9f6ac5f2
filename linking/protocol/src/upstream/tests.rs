use super::*;
use crate::binding::ClientIdentity;
use crate::message::{ActorInit, ActorInitAck, ControlOp, Heartbeat, InitResult, RouteBatch};
use crate::term::DecodeLimits;

const TOKEN: PublishToken = PublishToken(1);
const TOPIC: &str = "$LINK/cluster/resp/cl.x/n1@x";

fn identity() -> ClientIdentity {
    ClientIdentity {
        client_id: "cl.x:routesync:1".into(),
        username: Some("clink".into()),
        cert_cn: None,
    }
}

fn connection() -> UpstreamConnection {
    UpstreamConnection::new("cl.a", identity(), DecodeLimits::default())
}

fn link() -> LinkFacts {
    LinkFacts { enabled: true, inbound: InboundRule::default(), holder: None }
}

fn actor() -> ActorKey {
    ActorKey { cluster: "cl.x".into(), actor: "n1@x".into() }
}

fn publish(payload: Bytes) -> RoutePublish {
    RoutePublish {
        token: TOKEN,
        cluster: "cl.x".into(),
        link: Some(link()),
        payload,
        response_topic: Some(TOPIC.into()),
        correlation_data: Some(Bytes::from_static(b"req1")),
    }
}

fn init(target: &str) -> Bytes {
    let init = ActorInit {
        actor: "n1@x".into(),
        incarnation: 1000,
        target_cluster: target.into(),
        protocol_version: 99,
    };
    init.encode()
}

fn batch(actor: &str, incarnation: u64, filters: &[&str]) -> Bytes {
    let ops = filters.iter().map(|filter| RouteOp::add(filter, filter)).collect();
    ControlOp::Route(RouteBatch { actor: actor.into(), incarnation, ops }).encode()
}

fn heartbeat(actor: &str, incarnation: u64) -> Bytes {
    Heartbeat { actor: actor.into(), incarnation }.encode()
}

fn feed(connection: &mut UpstreamConnection, publish: RoutePublish) -> Vec<Command> {
    connection.handle(Event::Publish(publish))
}

/// A connection whose handshake has been accepted.
fn accepted() -> UpstreamConnection {
    let mut connection = connection();
    feed(&mut connection, publish(init("cl.a")));
    let outcome = InitOutcome::Accepted { need_bootstrap: true };
    connection.handle(Event::InitDone { token: TOKEN, outcome });
    connection
}

fn ack(code: ReasonCode) -> Command {
    Command::Ack { token: TOKEN, code }
}

fn answered(result: InitResult) -> [Command; 2] {
    [
        ack(ReasonCode::NO_MATCHING_SUBSCRIBERS),
        Command::Answer {
            topic: TOPIC.into(),
            correlation_data: Bytes::from_static(b"req1"),
            payload: ActorInitAck::new("n1@x", result).encode(),
        },
    ]
}

fn refused(commands: &[Command]) -> Option<String> {
    commands.iter().find_map(|command| match command {
        Command::Note(Note::InitRejected { word, .. }) => Some(word.clone()),
        _ => None,
    })
}

#[track_caller]
fn assert_protocol_error(commands: &[Command]) {
    let expected = ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR;
    assert!(
        matches!(commands, [Command::Disconnect { code, is_violation: true, .. }] if *code == expected),
        "{commands:?}"
    );
}

#[test]
fn handshake_is_answered_only_after_raft_applies_it() {
    let mut connection = connection();
    let commands = feed(&mut connection, publish(init("cl.a")));
    let principal = Principal::User("clink".into());
    let expected =
        Command::ActorInit { token: TOKEN, actor: actor(), incarnation: 1000, principal };
    assert_eq!(commands, [expected]);
    assert_eq!(connection.actor(), None);
    for need_bootstrap in [true, false] {
        feed(&mut connection, publish(init("cl.a")));
        let outcome = InitOutcome::Accepted { need_bootstrap };
        let commands = connection.handle(Event::InitDone { token: TOKEN, outcome });
        assert_eq!(commands, answered(InitResult::Accepted { need_bootstrap }));
        assert_eq!(connection.actor(), Some((&actor(), 1000)));
    }
}

#[test]
fn refused_handshake_reports_the_first_failed_check_and_keeps_the_connection() {
    let disabled = || Some(LinkFacts { enabled: false, ..link() });
    let cases = [
        (None, "cl.wrong", "unknown_cluster"),
        (None, "cl.a", "unknown_cluster"),
        (Some(link()), "cl.wrong", "bad_remote_cluster_link_name"),
        (disabled(), "cl.wrong", "cluster_link_disabled"),
        (disabled(), "cl.a", "cluster_link_disabled"),
    ];
    for (link, target, word) in cases {
        let mut connection = connection();
        let commands = feed(&mut connection, RoutePublish { link, ..publish(init(target)) });
        assert_eq!(refused(&commands).as_deref(), Some(word), "{target}");
        assert_eq!(commands[1..], answered(InitResult::Refused { reason: word.into() }));
        let commands = feed(&mut connection, publish(init("cl.a")));
        assert!(matches!(commands[..], [Command::ActorInit { .. }]), "a retry may succeed");
    }
}

#[test]
fn handshake_rejected_by_the_replicated_state_is_refused() {
    for (outcome, word) in [
        (InitOutcome::UnknownCluster, "unknown_cluster"),
        (InitOutcome::LinkDisabled, "cluster_link_disabled"),
        (InitOutcome::TooManyActors, "too_many_actors"),
    ] {
        let mut connection = connection();
        feed(&mut connection, publish(init("cl.a")));
        let commands = connection.handle(Event::InitDone { token: TOKEN, outcome });
        assert_eq!(refused(&commands).as_deref(), Some(word));
        assert_eq!(connection.actor(), None);
    }
}

#[test]
fn handshake_or_route_batch_from_a_stale_incarnation_is_a_protocol_error() {
    let mut connection = connection();
    feed(&mut connection, publish(init("cl.a")));
    let stale = Event::InitDone { token: TOKEN, outcome: InitOutcome::Stale };
    assert_protocol_error(&connection.handle(stale));
    let mut connection = accepted();
    feed(&mut connection, publish(batch("n1@x", 1000, &["t"])));
    let stale = Event::RoutesDone { token: TOKEN, outcome: RoutesOutcome::Stale };
    assert_protocol_error(&connection.handle(stale));
}

#[test]
fn remote_is_not_blamed_for_a_disabled_or_deleted_link_or_an_expired_actor() {
    let is_blameless =
        |it: &[Command]| matches!(it, [Command::Disconnect { is_violation: false, .. }]);
    let routes = publish(batch("n1@x", 1000, &["t"]));
    let disabled = routes.link.clone().map(|it| LinkFacts { enabled: false, ..it });
    for link in [None, disabled] {
        assert!(is_blameless(&feed(&mut accepted(), RoutePublish { link, ..routes.clone() })));
    }
    for outcome in [RoutesOutcome::UnknownActor, RoutesOutcome::NoQuorum] {
        let mut connection = accepted();
        feed(&mut connection, routes.clone());
        assert!(is_blameless(&connection.handle(Event::RoutesDone { token: TOKEN, outcome })));
    }
}

#[test]
fn handshake_without_quorum_disconnects_without_an_ack() {
    let mut connection = connection();
    feed(&mut connection, publish(init("cl.a")));
    let event = Event::InitDone { token: TOKEN, outcome: InitOutcome::NoQuorum };
    let commands = connection.handle(event);
    assert!(matches!(commands[..], [Command::Disconnect { code: ReasonCode::SERVER_BUSY, .. }]));
}

#[test]
fn route_batch_is_acknowledged_only_after_raft_applies_it() {
    let mut connection = accepted();
    let commands = feed(&mut connection, publish(batch("n1@x", 1000, &["t/1"])));
    let ops = vec![RouteOp::add("t/1", "t/1")];
    let expected = Command::RouteOps { token: TOKEN, actor: actor(), incarnation: 1000, ops };
    assert_eq!(commands, [expected]);
    let applied =
        Event::RoutesDone { token: TOKEN, outcome: RoutesOutcome::Applied { invalid: 0 } };
    assert_eq!(connection.handle(applied), [ack(ReasonCode::NO_MATCHING_SUBSCRIBERS)]);
}

#[test]
fn remote_routes_for_link_control_topics_shared_or_malformed_filters_are_ignored() {
    let mut connection = accepted();
    let filters = ["$LINK/#", "$LINK/cluster/msg/x", "$share/g/t", "a/#/b", "", "t/+", "$SYS/#"];
    let commands = feed(&mut connection, publish(batch("n1@x", 1000, &filters)));
    let Command::RouteOps { ops, .. } = &commands[1] else { panic!("{commands:?}") };
    assert_eq!(*ops, [RouteOp::add("t/+", "t/+"), RouteOp::add("$SYS/#", "$SYS/#")]);
    let note = Note::BadFilters { cluster: "cl.x".into(), count: 5 };
    assert_eq!(commands[0], Command::Note(note));
}

#[test]
fn empty_route_batch_counts_as_a_heartbeat() {
    let mut connection = accepted();
    let commands = feed(&mut connection, publish(batch("n1@x", 1000, &[])));
    let beat = Command::Heartbeat { actor: actor(), incarnation: 1000 };
    assert_eq!(commands, [beat, ack(ReasonCode::NO_MATCHING_SUBSCRIBERS)]);
}

#[test]
fn route_limit_returns_quota_exceeded_and_keeps_the_connection() {
    let mut connection = accepted();
    feed(&mut connection, publish(batch("n1@x", 1000, &["t"])));
    let event = Event::RoutesDone { token: TOKEN, outcome: RoutesOutcome::OverCap };
    assert!(connection.handle(event).contains(&ack(ReasonCode::QUOTA_EXCEEDED)));
    assert!(connection.actor().is_some());
}

#[test]
fn heartbeat_is_recorded_only_after_the_handshake() {
    let mut fresh = connection();
    let commands = feed(&mut fresh, publish(heartbeat("n1@x", 1000)));
    assert_eq!(commands, [ack(ReasonCode::NO_MATCHING_SUBSCRIBERS)]);
    let mut connection = accepted();
    let commands = feed(&mut connection, publish(heartbeat("n1@x", 1000)));
    assert_eq!(commands[0], Command::Heartbeat { actor: actor(), incarnation: 1000 });
}

#[test]
fn every_protocol_error_closes_the_connection_w25() {
    let unknown = |operation: &str| {
        let mut out = crate::term::Encoder::default();
        out.map(1);
        out.atom(crate::term::Atom::Op);
        out.text(operation);
        out.finish()
    };
    let ack = ActorInitAck::new("n1@x", InitResult::Accepted { need_bootstrap: true });
    let other_actor = {
        let init = ActorInit {
            actor: "n2@x".into(),
            incarnation: 1,
            target_cluster: "cl.a".into(),
            protocol_version: 1,
        };
        init.encode()
    };
    let cases = [
        ("garbage", publish(Bytes::from_static(b"garbage"))),
        ("empty", publish(Bytes::new())),
        ("unknown operation", publish(unknown("bogus"))),
        ("missing keys", publish(unknown("route"))),
        ("an answer", publish(ack.encode())),
        ("another actor", publish(batch("n2@x", 1000, &["t"]))),
        ("another incarnation", publish(batch("n1@x", 999, &["t"]))),
        ("heartbeat of another incarnation", publish(heartbeat("n1@x", 1001))),
        ("second handshake for another actor", publish(other_actor)),
        (
            "another cluster",
            RoutePublish { cluster: "cl.y".into(), ..publish(batch("n1@x", 1000, &["t"])) },
        ),
        ("no response topic", RoutePublish { response_topic: None, ..publish(init("cl.a")) }),
        ("no correlation", RoutePublish { correlation_data: None, ..publish(init("cl.a")) }),
        ("link gone", RoutePublish { link: None, ..publish(batch("n1@x", 1000, &["t"])) }),
    ];
    for (name, publish) in cases {
        let mut connection = accepted();
        let commands = feed(&mut connection, publish.clone());
        assert!(matches!(commands[..], [Command::Disconnect { .. }]), "{name}: {commands:?}");
        assert_eq!(feed(&mut connection, publish), [], "{name}: ignored after disconnect");
    }
}

#[test]
fn route_operation_before_the_handshake_is_a_protocol_error() {
    let mut fresh = connection();
    assert_protocol_error(&feed(&mut fresh, publish(batch("n1@x", 1000, &["t"]))));
    let mut waiting = connection();
    feed(&mut waiting, publish(init("cl.a")));
    assert_protocol_error(&feed(&mut waiting, publish(batch("n1@x", 1000, &["t"]))));
}

#[test]
fn response_topic_outside_the_cluster_prefix_is_a_protocol_error() {
    for topic in [
        "t/1",
        "$LINK/cluster/resp/cl.y/n1@x",
        "$LINK/cluster/resp/cl.x",
        "$LINK/cluster/resp/cl.x/",
        "$LINK/cluster/resp/cl.x/#",
        "$LINK/cluster/msg/cl.x",
    ] {
        let mut connection = connection();
        let response_topic = Some(topic.to_owned());
        let publish = RoutePublish { response_topic, ..publish(init("cl.a")) };
        assert_protocol_error(&feed(&mut connection, publish));
    }
}

#[test]
fn unauthorized_client_gets_0x87_and_stays_connected() {
    let holder = Some(Principal::Certificate("clink".into()));
    for payload in [init("cl.a"), Bytes::from_static(b"garbage")] {
        let mut connection = connection();
        let link = Some(LinkFacts { holder: holder.clone(), ..link() });
        let commands = feed(&mut connection, RoutePublish { link, ..publish(payload) });
        let note = Note::IdentityMismatch { cluster: "cl.x".into(), holder: holder.clone() };
        assert_eq!(commands, [Command::Note(note), ack(ReasonCode::NOT_AUTHORIZED)]);
    }
}

#[test]
fn control_message_with_trailing_bytes_is_logged_and_still_processed() {
    let mut connection = accepted();
    let mut payload = heartbeat("n1@x", 1000).to_vec();
    payload.push(0);
    let commands = feed(&mut connection, publish(payload.into()));
    let note = Note::TrailingBytes { cluster: "cl.x".into(), count: 1 };
    assert_eq!(commands[0], Command::Note(note));
    assert_eq!(commands.len(), 3);
}

#[test]
fn too_many_route_batches_waiting_for_raft_close_the_connection() {
    let mut connection = accepted();
    let batch = || publish(batch("n1@x", 1000, &["t"]));
    for _ in 0..64 {
        assert!(matches!(feed(&mut connection, batch())[..], [Command::RouteOps { .. }]));
    }
    let commands = feed(&mut connection, batch());
    let code = ReasonCode::RECEIVE_MAXIMUM_EXCEEDED;
    assert!(matches!(commands[..], [Command::Disconnect { code: c, .. }] if c == code));
}
