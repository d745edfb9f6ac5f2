//! W-37: a remote half that is disabled, missing or starting loses no message.

use super::*;
use crate::forward::ActorState;
use crate::forward::confirmation::{INCARNATION_WAIT, STOP_GRACE};

const SECOND_CONNECTION: Command = Command::Check(Check::SecondConnection);

impl Rig {
    /// A forwarder that has just got its CONNACK, and the commands that followed.
    fn opening(kind: RemoteKind) -> (Rig, Vec<Command>) {
        Rig::opening_beside(ActorState::default(), kind)
    }

    fn opening_beside(actor: ActorState, kind: RemoteKind) -> (Rig, Vec<Command>) {
        let settings = ForwardSettings { max_inflight: Some(8), retry_interval: SECOND };
        let now = Instant::now();
        let mut rig = Rig { forwarder: Forwarder::new(settings, Box::new(|| 0), now), now };
        rig.feed(Event::Replication(actor));
        rig.feed(Event::Tick);
        let commands = rig.feed(connected(32, kind));
        (rig, commands)
    }

    /// A forwarder to EMQX whose messages 1 and 2 have got 0x10 after a good handshake.
    fn with_unmatched() -> Rig {
        let (mut rig, _) = Rig::opening(RemoteKind::Other);
        rig.feed(Event::Checked(Verdict::Works));
        assert_eq!((rig.send(1, 0x10), rig.send(2, 0x10)), (vec![], vec![]));
        rig
    }

    fn send(&mut self, seq: u64, code: u8) -> Vec<(u64, Answer)> {
        self.forwarder.sent(self.now, seq, 100);
        self.ack(seq, code)
    }

    fn verdict(&mut self, verdict: Verdict) -> Vec<(u64, Answer)> {
        answers(self.feed(Event::Checked(verdict)))
    }
}

fn all(seqs: std::ops::RangeInclusive<u64>, answer: &Answer) -> Vec<(u64, Answer)> {
    seqs.map(|seq| (seq, answer.clone())).collect()
}

#[test]
fn new_connection_sends_nothing_until_the_remote_half_is_confirmed() {
    for (kind, check) in [(RemoteKind::Spanmq, Check::Ping), (RemoteKind::Other, Check::Handshake)]
    {
        let (mut rig, commands) = Rig::opening(kind);
        assert_eq!((commands, rig.forwarder.room()), (vec![Command::Check(check)], None));
        rig.verdict(Verdict::Refused);
        assert_eq!(rig.forwarder.room(), None);
        assert_eq!(rig.forwarder.state().0, ConnectionState::Connected);
        assert!(matches!(rig.after(SECOND)[..], [Command::Check(it)] if it != Check::Handshake));
        rig.verdict(Verdict::Works);
        assert_eq!(rig.forwarder.room(), Some(8));
    }
}

#[test]
fn starting_node_that_ignores_the_handshake_gets_no_message() {
    let (mut rig, _) = Rig::opening(RemoteKind::Other);
    assert_eq!((rig.after(4 * SECOND), rig.forwarder.room()), (vec![], None));
    assert!(rig.after(SECOND).contains(&Command::Close));
    assert_eq!(rig.forwarder.state().1.map(|it| it.word), Some(ReasonWord::HandshakeTimeout));
}

#[test]
fn unmatched_messages_leave_the_window_and_are_confirmed_by_a_later_delivery() {
    let mut rig = Rig::with_unmatched();
    assert_eq!((rig.forwarder.room(), rig.forwarder.inflight()), (Some(8), 2));
    assert_eq!(rig.send(3, 0), all(1..=3, &Answer::Delivered));
    assert_eq!(rig.forwarder.next_deadline(), None);
}

#[test]
fn check_confirms_only_the_messages_that_were_unmatched_before_it() {
    let mut rig = Rig::with_unmatched();
    assert_eq!(rig.after(SECOND), [SECOND_CONNECTION]);
    rig.send(3, 0x10);
    assert_eq!(rig.verdict(Verdict::Works), []);
    let commands = rig.after(2 * STOP_GRACE);
    assert!(commands.contains(&SECOND_CONNECTION));
    assert_eq!(answers(commands), all(1..=2, &Answer::Delivered));
    assert_eq!(rig.verdict(Verdict::Refused), [(3, Answer::Unanswered)]);
}

#[test]
fn refusal_returns_unmatched_messages_and_those_still_in_flight() {
    let mut rig = Rig::with_unmatched();
    rig.after(SECOND);
    rig.forwarder.sent(rig.now, 3, 100);
    assert_eq!(rig.verdict(Verdict::Refused), all(1..=2, &Answer::Unanswered));
    assert_eq!((rig.after(10 * SECOND), rig.forwarder.room()), (vec![], None));
    assert_eq!(rig.ack(3, 0x10), [(3, Answer::Unanswered)]);
}

#[test]
fn node_that_stops_behind_a_load_balancer_loses_no_unmatched_message() {
    let mut rig = Rig::with_unmatched();
    rig.after(SECOND);
    rig.verdict(Verdict::Works);
    assert_eq!(rig.after(2 * SECOND), []);
    let lost = rig.feed(Event::Lost(ReasonWord::ConnectionLost.into()));
    assert_eq!(answers(lost), all(1..=2, &Answer::Unanswered));
}

#[test]
fn unanswered_check_pauses_sending_and_a_second_one_replaces_the_connection() {
    let unanswered = || Verdict::Unanswered(ReasonWord::HandshakeTimeout.into());
    let mut rig = Rig::with_unmatched();
    rig.after(SECOND);
    assert_eq!((rig.verdict(unanswered()), rig.forwarder.room()), (vec![], None));
    assert_eq!(rig.after(SECOND), [SECOND_CONNECTION]);
    assert_eq!(rig.verdict(unanswered()), all(1..=2, &Answer::Unanswered));
    assert!(!rig.forwarder.is_connected());
}

#[test]
fn steady_unmatched_messages_never_block_and_need_few_checks() {
    let (mut rig, mut checks, mut settled) = (Rig::with_unmatched(), 0, 0);
    for seq in 3..=6_000 {
        assert_eq!(rig.forwarder.room(), Some(8));
        rig.forwarder.sent(rig.now, seq, 100);
        let mut commands = rig.feed(Event::Acks(vec![(seq, 0x10.into())]));
        commands.extend(rig.after(SECOND / 100));
        if commands.contains(&SECOND_CONNECTION) {
            checks += 1;
            commands.extend(rig.feed(Event::Checked(Verdict::Works)));
        }
        settled += answers(commands).len();
    }
    assert!(checks <= 18 && settled >= 5_400, "{checks} checks, {settled} settled in a minute");
}

#[test]
fn remote_that_forbids_the_check_does_not_block_the_link() {
    let denied = Reason::from(ReasonWord::LoginRefused);
    let mut rig = Rig::with_unmatched();
    rig.after(SECOND);
    let commands = rig.feed(Event::Checked(Verdict::Denied(denied.clone())));
    assert!(commands.contains(&Command::Unconfirmed(denied)));
    assert_eq!((answers(commands), rig.send(3, 0x10)), (vec![], vec![]));
    let commands = rig.after(2 * STOP_GRACE);
    assert!(!commands.contains(&SECOND_CONNECTION));
    assert_eq!(answers(commands), all(1..=3, &Answer::Delivered));
}

#[test]
fn node_that_is_drained_at_its_load_balancer_and_stops_loses_no_unmatched_message() {
    let mut rig = Rig::with_unmatched();
    rig.after(SECOND);
    assert_eq!(rig.verdict(Verdict::Denied(ReasonWord::ConnectionLost.into())), []);
    assert_eq!((rig.send(3, 0x10), rig.after(2 * SECOND)), (vec![], vec![]));
    let lost = rig.feed(Event::Lost(ReasonWord::ConnectionLost.into()));
    assert_eq!(answers(lost), all(1..=3, &Answer::Unanswered));
}

#[test]
fn remote_that_disconnects_at_a_forbidden_handshake_is_checked_on_a_second_connection() {
    let (mut rig, _) = Rig::opening(RemoteKind::Other);
    rig.feed(Event::Lost(ReasonWord::AclDenied.into()));
    rig.after(10 * SECOND);
    assert_eq!(rig.feed(connected(32, RemoteKind::Other)), [SECOND_CONNECTION]);
}

#[test]
fn refused_replication_actor_holds_the_connection_without_checks_until_it_is_accepted() {
    let mut rig = Rig::with_unmatched();
    let commands =
        rig.feed(Event::Replication(ActorState { is_refused: true, ..ActorState::default() }));
    assert_eq!(answers(commands), all(1..=2, &Answer::Unanswered));
    assert_eq!((rig.forwarder.room(), rig.forwarder.next_deadline()), (None, None));
    assert_eq!(rig.feed(Event::Replication(ActorState::default())), [SECOND_CONNECTION]);
}

#[test]
fn check_of_emqx_waits_for_the_actor_to_present_a_new_incarnation_but_not_forever() {
    let starting = ActorState { is_incarnation_new: true, ..ActorState::default() };
    let handshake = [Command::Check(Check::Handshake)];
    let (mut rig, commands) = Rig::opening_beside(starting, RemoteKind::Other);
    assert_eq!((commands, rig.after(SECOND)), (vec![], vec![]));
    assert_eq!(rig.feed(Event::Replication(ActorState::default())), handshake);

    let (mut rig, _) = Rig::opening_beside(starting, RemoteKind::Other);
    assert_eq!(rig.after(INCARNATION_WAIT), handshake);

    let (_, commands) = Rig::opening_beside(starting, RemoteKind::Spanmq);
    assert_eq!(commands, [Command::Check(Check::Ping)]);
}

#[test]
fn growing_pool_does_not_wait_for_the_grace_period() {
    let mut rig = Rig::with_unmatched();
    rig.feed(Event::Draining);
    rig.after(SECOND / 4);
    assert_eq!(rig.verdict(Verdict::Works), all(1..=2, &Answer::Delivered));
}
