mod remote_half;

use super::*;
use crate::reason::ReasonWord;

const SECOND: Duration = Duration::from_secs(1);

struct Rig {
    forwarder: Forwarder,
    now: Instant,
}

impl Rig {
    /// A connected forwarder that has sent the messages 1 to `sent`.
    fn new(max_inflight: u16, sent: u64) -> Rig {
        let settings =
            ForwardSettings { max_inflight: Some(max_inflight), retry_interval: 15 * SECOND };
        let now = Instant::now();
        let mut rig = Rig { forwarder: Forwarder::new(settings, Box::new(|| 0), now), now };
        rig.connect(32, sent);
        rig
    }

    fn feed(&mut self, event: Event) -> Vec<Command> {
        self.forwarder.handle(self.now, event)
    }

    fn after(&mut self, time: Duration) -> Vec<Command> {
        self.now += time;
        self.feed(Event::Tick)
    }

    fn connect(&mut self, receive_maximum: u16, sent: u64) {
        let commands = self.after(10 * SECOND);
        assert!(matches!(commands.first(), Some(Command::Connect { .. })), "{commands:?}");
        self.feed(connected(receive_maximum, RemoteKind::Spanmq));
        self.feed(Event::Checked(Verdict::Works));
        (1..=sent).for_each(|seq| self.forwarder.sent(self.now, seq, 100));
    }

    fn ack(&mut self, seq: u64, code: u8) -> Vec<(u64, Answer)> {
        answers(self.feed(Event::Acks(vec![(seq, code.into())])))
    }

    /// Lets the acknowledgement timeout pass, after the remote has read everything.
    fn time_out(&mut self) -> Vec<(u64, Answer)> {
        self.feed(Event::Progress(Progress { read_until: Some(self.now) }));
        answers(self.after(WATCHDOG_MIN))
    }
}

fn connected(receive_maximum: u16, kind: RemoteKind) -> Event {
    Event::Connected { receive_maximum: Some(receive_maximum), kind, round_trip: Duration::ZERO }
}

fn answers(commands: Vec<Command>) -> Vec<(u64, Answer)> {
    let of = |command| if let Command::Settle(answers) = command { answers } else { Vec::new() };
    commands.into_iter().flat_map(of).collect()
}

#[test]
fn each_puback_makes_room_for_one_message_in_any_order() {
    let mut rig = Rig::new(3, 3);
    assert_eq!(rig.forwarder.room(), Some(0));
    assert_eq!(rig.ack(2, 0x10), [(2, Answer::Delivered)]);
    assert_eq!((rig.forwarder.room(), rig.forwarder.inflight()), (Some(1), 2));
}

#[test]
fn lost_connection_returns_its_messages_and_the_next_has_its_own_window() {
    let mut rig = Rig::new(8, 3);
    rig.ack(2, 0);
    let lost = answers(rig.feed(Event::Lost(ReasonWord::ConnectionLost.into())));
    assert_eq!(lost, [(1, Answer::Unanswered), (3, Answer::Unanswered)]);
    assert_eq!(rig.forwarder.room(), None);
    assert!(rig.forwarder.next_deadline().unwrap() <= rig.now + SECOND);
    rig.connect(2, 0);
    assert_eq!((rig.forwarder.room(), rig.forwarder.counters().reconnects), (Some(2), 1));
}

#[test]
fn busy_remote_gets_one_message_at_a_time_until_it_acknowledges_one() {
    let mut rig = Rig::new(8, 3);
    for word in [ReasonWord::ServerBusy, ReasonWord::ConnectionLost] {
        rig.feed(Event::Lost(word.into()));
        rig.connect(32, 1);
        assert_eq!(rig.forwarder.room(), Some(0), "{word:?}");
    }
    rig.ack(1, 0);
    assert_eq!(rig.forwarder.room(), Some(8));
}

#[test]
fn no_error_code_drops_a_message_by_itself() {
    let mut rig = Rig::new(8, 4);
    assert!(matches!(rig.ack(1, 0x87)[..], [(1, Answer::Down(..))]));
    assert!(matches!(rig.ack(2, 0x97)[..], [(2, Answer::Unavailable(..))]));
    assert!(matches!(rig.ack(3, 0x80)[..], [(3, Answer::Unavailable(..))]));
    assert!(matches!(rig.ack(4, 0x99)[..], [(4, Answer::Refused(_))]));
}

#[test]
fn duplicate_or_late_ack_is_counted_and_ignored() {
    let mut rig = Rig::new(2, 2);
    rig.ack(1, 0);
    assert_eq!((rig.ack(1, 0), rig.ack(9, 0)), (vec![], vec![]));
    assert_eq!(rig.forwarder.counters().late_reply, 2);
}

#[test]
fn watchdog_reconnects_after_30_seconds_without_ack() {
    let mut rig = Rig::new(2, 2);
    assert_eq!(rig.after(29 * SECOND), []);
    assert!(rig.after(SECOND).contains(&Command::Close));
    let (state, reason) = rig.forwarder.state();
    assert_eq!(state, ConnectionState::Disconnected);
    assert_eq!(reason.map(|reason| reason.word), Some(ReasonWord::UnackedTooLong));
}

#[test]
fn stopped_forwarder_has_no_room_and_does_not_reconnect() {
    let mut rig = Rig::new(1, 0);
    assert!(rig.feed(Event::Stop).contains(&Command::Close));
    assert_eq!((rig.after(60 * SECOND), rig.forwarder.room()), (vec![], None));
}

#[test]
fn missing_puback_causes_no_reconnect_while_data_is_still_being_transmitted() {
    let mut rig = Rig::new(8, 2);
    for _ in 0..600 {
        rig.feed(Event::Progress(Progress { read_until: None }));
        assert!(!rig.after(SECOND).contains(&Command::Close));
    }
    assert!(rig.after(WATCHDOG_MIN).contains(&Command::Close));
}

#[test]
fn unacknowledged_message_counts_as_refused_only_if_a_later_one_is_acknowledged() {
    let mut rig = Rig::new(8, 1);
    assert_eq!(rig.time_out(), [(1, Answer::Unanswered)]);
    rig.connect(32, 1);
    assert!(matches!(rig.time_out()[..], [(1, Answer::Unavailable(..))]));
    rig.connect(32, 3);
    rig.ack(2, 0);
    assert!(matches!(rig.time_out()[..], [(1, Answer::Refused(_)), (3, Answer::Unanswered)]));
}

#[test]
fn dead_connection_blames_no_message() {
    let mut rig = Rig::new(8, 1);
    for _ in 0..5 {
        assert_eq!(answers(rig.after(WATCHDOG_MIN)), [(1, Answer::Unanswered)]);
        rig.connect(32, 1);
    }
}
