//! Tests in which the remote changes its side of the link without notifying this cluster.

use super::*;

/// Asserts that `commands` is exactly one heartbeat, and returns its token (`None` at QoS 0).
fn heartbeat(commands: &[Command]) -> Option<PacketToken> {
    assert_eq!((commands.len(), heartbeats(commands)), (1, 1), "{commands:?}");
    match commands {
        [Command::Publish(packet)] => packet.token,
        _ => None,
    }
}

#[test]
fn unauthorized_heartbeat_puback_marks_the_link_rejected() {
    let mut rig = Rig::new();
    rig.online();
    assert_eq!(heartbeat(&rig.after(HEARTBEAT_INTERVAL)), None, "the first one is still unacked");
    let mut rig = Rig::new();
    rig.accepted(true);
    let first = rig.feed(Event::Snapshot(Vec::new()));
    let first = first.iter().find_map(|command| match command {
        Command::Publish(packet) => packet.token,
        _ => None,
    });
    assert_eq!(rig.ack(first.unwrap()), []);
    let second = heartbeat(&rig.after(HEARTBEAT_INTERVAL)).unwrap();
    let commands = rig.feed(Event::PubAck { token: second, code: 0x87.into() });
    assert!(commands.contains(&Command::Close), "{commands:?}");
    assert_eq!((rig.actor.phase().0, rig.word()), (Phase::Rejected, Some(ReasonWord::AclDenied)));
}

#[test]
fn repeating_the_handshake_changes_the_link_status_only_if_the_remote_refuses_it() {
    let mut rig = Rig::new();
    assert_eq!(rig.feed(Event::Doubt), [], "it is connecting anyway");
    rig.online();
    let reports = |commands: &[Command]| {
        commands.iter().any(|command| matches!(command, Command::Report { .. }))
    };
    for result in [
        InitResult::Accepted { need_bootstrap: false },
        InitResult::Refused { reason: "cluster_link_disabled".into() },
    ] {
        rig.now += SECOND;
        let commands = rig.feed(Event::Doubt);
        assert!(matches!(commands[..], [Command::Close, Command::Connect { .. }]), "{commands:?}");
        rig.feed(Event::Connected { maximum_packet_size: None, round_trip: Duration::ZERO });
        let token = token(&rig.feed(Event::SubAck { code: 1.into() }));
        rig.ack(token);
        assert_eq!(rig.actor.phase(), (Phase::Online, None));
        let accepts = matches!(result, InitResult::Accepted { .. });
        assert_eq!(reports(&rig.answer(result)), !accepts);
    }
    let refused = (Phase::Rejected, Some(ReasonWord::LinkDisabledAtRemote));
    assert_eq!((rig.actor.phase().0, rig.word()), refused);
}
