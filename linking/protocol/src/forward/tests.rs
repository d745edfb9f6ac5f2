use super::*;
use crate::line::Progress;
use crate::reason::ReasonWord;

const SECOND: Duration = Duration::from_secs(1);

struct Rig {
    forwarder: Forwarder,
    now: Instant,
}

impl Rig {
    fn new(max_inflight: u16) -> Rig {
        Rig::of(max_inflight, false)
    }

    fn of(max_inflight: u16, has_classes: bool) -> Rig {
        let settings = ForwardSettings {
            max_inflight: Some(max_inflight),
            retry_interval: 15 * SECOND,
            topic: "$LINK/cluster/msg/cl.a".into(),
            has_classes,
        };
        let now = Instant::now();
        Rig { forwarder: Forwarder::new(settings, Box::new(|| 0), now), now }
    }

    fn feed(&mut self, event: Event) -> Vec<Command> {
        self.forwarder.handle(self.now, event)
    }

    fn after(&mut self, time: Duration) -> Vec<Command> {
        self.now += time;
        self.feed(Event::Tick)
    }

    fn connect(&mut self) -> Vec<Command> {
        let commands = self.feed(Event::Tick);
        assert!(matches!(commands.first(), Some(Command::Connect { .. })), "{commands:?}");
        self.feed(Event::Connected { receive_maximum: Some(32), maximum_packet_size: None })
    }

    /// Creates a connected forwarder, and gives it `items` as the first messages read from the
    /// link's buffer. Returns the fixture and the resulting commands.
    fn with(max_inflight: u16, items: Vec<Item>) -> (Rig, Vec<Command>) {
        let mut rig = Rig::new(max_inflight);
        rig.connect();
        let commands = rig.feed(Event::Fetched(items));
        (rig, commands)
    }

    fn ack(&mut self, seq: u64, code: u8) -> Vec<Command> {
        self.feed(Event::Acks(vec![(seq, code.into())]))
    }

    fn lose(&mut self) {
        self.feed(Event::Lost(ReasonWord::ConnectionLost.into()));
        self.now += SECOND;
    }
}

fn item(seq: u64, qos: Qos) -> Item {
    Item::new(seq, qos, Bytes::from_static(b"payload"))
}

fn items(seqs: std::ops::RangeInclusive<u64>) -> Vec<Item> {
    seqs.map(|seq| item(seq, Qos::AtLeastOnce)).collect()
}

#[test]
fn payloads_reencoded_while_disconnected_are_resent_in_their_new_encoding() {
    let (mut rig, _) = Rig::with(1, items(1..=2));
    rig.lose();
    rig.feed(Event::Tick);
    rig.forwarder.rewrite(|payload| (payload == "payload").then(|| Bytes::from_static(b"other")));
    let commands =
        rig.feed(Event::Connected { receive_maximum: Some(32), maximum_packet_size: None });
    let sent = commands.iter().find_map(|command| match command {
        Command::Publish { item, .. } => Some(item.payload.clone()),
        _ => None,
    });
    assert_eq!(sent.as_deref(), Some(&b"other"[..]));
}

/// The sequence number and resend flag of each `Publish` command.
fn published(commands: &[Command]) -> Vec<(u64, bool)> {
    let of = |command: &Command| match command {
        Command::Publish { item, resend, .. } => Some((item.seq, *resend)),
        _ => None,
    };
    commands.iter().filter_map(of).collect()
}

fn settled(commands: &[Command]) -> Vec<(u64, Outcome)> {
    let of = |command: &Command| match command {
        Command::Settle { seq, outcome } => Some((*seq, *outcome)),
        _ => None,
    };
    commands.iter().filter_map(of).collect()
}

#[test]
fn new_connection_reads_enough_buffered_messages_to_fill_its_inflight_window() {
    let mut rig = Rig::new(100);
    assert!(rig.connect().contains(&Command::Fetch { count: 32 }), "the remote allows 32");
    let mut rig = Rig::new(0);
    assert!(rig.connect().contains(&Command::Fetch { count: 1 }), "0 works as 1");
}

#[test]
fn with_a_full_inflight_window_each_puback_lets_one_more_message_be_sent() {
    let (mut rig, commands) = Rig::with(2, items(1..=3));
    assert_eq!(published(&commands), [(1, false), (2, false)]);
    assert_eq!(rig.forwarder.inflight(), 2);
    let commands = rig.ack(1, 0);
    assert_eq!(settled(&commands), [(1, Outcome::Held)]);
    assert_eq!(published(&commands), [(3, false)]);
}

#[test]
fn message_is_settled_at_once_although_an_older_one_is_unacknowledged() {
    let (mut rig, _) = Rig::with(3, items(1..=3));
    for seq in [2, 1, 3] {
        assert_eq!(settled(&rig.ack(seq, 0)), [(seq, Outcome::Held)]);
    }
}

#[test]
fn reconnect_resends_unacknowledged_messages_in_order() {
    let (mut rig, _) = Rig::with(3, items(1..=5));
    rig.ack(2, 0);
    rig.lose();
    let commands = rig.connect();
    assert_eq!(published(&commands), [(1, true), (3, true), (4, true)]);
    assert_eq!(rig.forwarder.counters().retried, 3);
    assert_eq!(published(&rig.ack(1, 0)), [(5, false)]);
    assert_eq!(rig.forwarder.counters().reconnects, 1);
}

#[test]
fn a_smaller_window_after_a_reconnect_is_respected() {
    let (mut rig, _) = Rig::with(4, items(1..=4));
    rig.lose();
    rig.feed(Event::Tick);
    let event = Event::Connected { receive_maximum: Some(2), maximum_packet_size: None };
    assert_eq!(published(&rig.feed(event)), [(1, true), (2, true)]);
    assert_eq!(published(&rig.ack(1, 0)), [(3, true)]);
}

#[test]
fn puback_with_an_error_code_fails_the_message_without_a_retry() {
    let (mut rig, _) = Rig::with(4, items(1..=4));
    for (seq, code, outcome) in [
        (1, 0x00, Outcome::Held),
        (2, 0x10, Outcome::Held),
        (3, 0x87, Outcome::Refused(0x87.into())),
        (4, 0x97, Outcome::Refused(0x97.into())),
    ] {
        assert_eq!(settled(&rig.ack(seq, code)), [(seq, outcome)]);
    }
    let counters = rig.forwarder.counters();
    assert_eq!((counters.success, counters.failed), (2, 2));
    rig.lose();
    assert_eq!(published(&rig.connect()), [], "a refusal is not retried");
}

#[test]
fn duplicate_or_late_ack_is_counted_and_ignored() {
    let (mut rig, _) = Rig::with(2, items(1..=1));
    rig.ack(1, 0);
    assert_eq!(rig.ack(1, 0), []);
    assert_eq!(rig.ack(99, 0), []);
    assert_eq!(rig.forwarder.counters().late_reply, 2);
}

#[test]
fn batch_of_pubacks_causes_only_one_read_from_the_link_buffer() {
    let (mut rig, _) = Rig::with(3, items(1..=3));
    let commands = rig.feed(Event::Acks(vec![(1, 0.into()), (2, 0x97.into()), (9, 0.into())]));
    let refused = Outcome::Refused(0x97.into());
    assert_eq!(settled(&commands), [(1, Outcome::Held), (2, refused)]);
    let fetches = commands.iter().filter(|command| matches!(command, Command::Fetch { .. }));
    assert_eq!(fetches.collect::<Vec<_>>(), [&Command::Fetch { count: 2 }]);
    assert_eq!(rig.forwarder.counters().late_reply, 1);
}

#[test]
fn qos_0_message_needs_no_puback_and_keeps_its_order_among_other_messages() {
    let all = vec![
        item(1, Qos::AtMostOnce),
        item(2, Qos::ExactlyOnce),
        item(3, Qos::AtMostOnce),
        item(4, Qos::AtLeastOnce),
        item(5, Qos::AtMostOnce),
    ];
    let (mut rig, commands) = Rig::with(1, all);
    assert_eq!(published(&commands), [(1, false), (2, false), (3, false)]);
    assert_eq!(settled(&commands), [(1, Outcome::Held), (3, Outcome::Held)]);
    let carriers = commands.iter().filter(|command| {
        matches!(command, Command::Publish { carrier_qos: Qos::ExactlyOnce, .. })
    });
    assert_eq!(carriers.count(), 0, "the hop is at most QoS 1");
    let commands = rig.ack(2, 0);
    assert_eq!(published(&commands), [(4, false), (5, false)]);
}

#[test]
fn expired_and_oversized_messages_are_dropped_unsent() {
    let mut rig = Rig::new(8);
    rig.feed(Event::Tick);
    rig.feed(Event::Connected { receive_maximum: None, maximum_packet_size: Some(100) });
    let old = Item { expires_at: Some(rig.now), ..item(1, Qos::AtLeastOnce) };
    let large = Item { payload: vec![0; 100].into(), ..item(2, Qos::AtLeastOnce) };
    let commands = rig.feed(Event::Fetched(vec![old, large, item(3, Qos::AtLeastOnce)]));
    assert_eq!(
        settled(&commands),
        [(1, Outcome::Refused(EXPIRED)), (2, Outcome::Refused(ReasonCode::PACKET_TOO_LARGE))]
    );
    assert_eq!(published(&commands), [(3, false)]);
}

#[test]
fn watchdog_reconnects_and_resends_after_30_seconds_without_ack() {
    let (mut rig, _) = Rig::with(2, items(1..=2));
    assert_eq!(rig.forwarder.next_deadline(), Some(rig.now + WATCHDOG_MIN));
    assert_eq!(rig.after(29 * SECOND), []);
    let commands = rig.after(SECOND);
    assert_eq!(commands[0], Command::Close);
    let (state, reason) = rig.forwarder.state();
    assert_eq!(state, ConnectionState::Disconnected);
    assert_eq!(reason.map(|reason| reason.word), Some(ReasonWord::UnackedTooLong));
    rig.now += SECOND;
    assert_eq!(published(&rig.connect()), [(1, true), (2, true)]);
}

#[test]
fn failed_connection_is_retried_within_a_second() {
    let mut rig = Rig::new(1);
    rig.feed(Event::Tick);
    rig.feed(Event::Lost(ReasonWord::ConnectionRefused.into()));
    let pause = rig.forwarder.next_deadline().unwrap() - rig.now;
    assert!(pause <= SECOND, "{pause:?}");
}

#[test]
fn a_paused_link_keeps_its_connection_and_sends_nothing() {
    let (mut rig, _) = Rig::with(2, items(1..=2));
    rig.feed(Event::Pause);
    assert_eq!(rig.feed(Event::Available), []);
    let commands = rig.ack(1, 0);
    assert_eq!((settled(&commands).len(), published(&commands).len()), (1, 0));
    assert!(!commands.iter().any(|command| matches!(command, Command::Fetch { .. })));
    let commands = rig.feed(Event::Resume);
    assert!(commands.contains(&Command::Fetch { count: 1 }));
}

#[test]
fn empty_link_buffer_is_not_read_again_until_it_reports_new_messages() {
    let mut rig = Rig::new(2);
    rig.connect();
    assert_eq!(rig.feed(Event::Fetched(Vec::new())), []);
    assert_eq!(rig.after(SECOND), []);
    assert_eq!(rig.feed(Event::Available), [Command::Fetch { count: 2 }]);
    assert_eq!(rig.feed(Event::Available), [], "only one fetch is outstanding");
}

#[test]
fn messages_read_from_the_buffer_while_disconnected_are_sent_after_reconnect() {
    let mut rig = Rig::new(2);
    rig.connect();
    rig.lose();
    assert_eq!(rig.feed(Event::Fetched(items(1..=2))), []);
    assert_eq!(published(&rig.connect()), [(1, false), (2, false)]);
}

#[test]
fn stopped_forwarder_sends_nothing() {
    let (mut rig, _) = Rig::with(1, items(1..=2));
    assert!(rig.feed(Event::Stop).contains(&Command::Close));
    assert_eq!(rig.feed(Event::Available), []);
    assert_eq!(rig.after(60 * SECOND), []);
}

#[test]
fn missing_puback_causes_no_reconnect_while_data_is_still_being_transmitted() {
    let (mut rig, _) = Rig::with(8, items(1..=2));
    for _ in 0..600 {
        rig.feed(Event::Progress(Progress { read_until: None }));
        assert!(!rig.after(SECOND).contains(&Command::Close));
    }
    assert!(rig.after(WATCHDOG_MIN).contains(&Command::Close));
}

#[test]
fn qos_0_succeeds_on_tcp_ack_and_fails_on_connection_loss() {
    let (mut rig, _) = Rig::with(8, (1..=3).map(|seq| item(seq, Qos::AtMostOnce)).collect());
    assert_eq!(rig.forwarder.counters().success, 0);
    rig.feed(Event::Departed(1));
    rig.lose();
    let counters = rig.forwarder.counters();
    assert_eq!((counters.success, counters.failed), (1, 2));
}

#[test]
fn unacknowledged_message_is_dropped_only_if_later_ones_are_acked() {
    let (mut rig, _) = Rig::with(8, items(1..=2));
    for _ in 0..10 {
        assert_eq!(settled(&rig.after(WATCHDOG_MIN)), []);
        rig.now += 10 * SECOND;
        rig.connect();
    }
    rig.ack(2, 0);
    for _ in 1..SILENCES_MAX {
        let commands = rig.after(WATCHDOG_MIN);
        assert!(commands.iter().any(|it| matches!(it, Command::Unacknowledged { .. })));
        rig.now += 10 * SECOND;
        rig.connect();
    }
    assert_eq!(settled(&rig.after(WATCHDOG_MIN)), [(1, Outcome::Refused(UNACKNOWLEDGED))]);
}

#[test]
fn silent_remote_drops_no_message_because_a_later_one_expired_in_flight() {
    let mut rig = Rig::new(8);
    rig.connect();
    let expiring = Item { expires_at: Some(rig.now + SECOND), ..item(2, Qos::AtLeastOnce) };
    rig.feed(Event::Fetched(vec![item(1, Qos::AtLeastOnce), expiring]));
    for _ in 0..10 {
        assert_eq!(settled(&rig.after(WATCHDOG_MIN)), []);
        rig.now += 10 * SECOND;
        assert_eq!(published(&rig.connect()), [(1, true)]);
    }
}

#[test]
fn link_with_classes_returns_unacked_messages_to_its_buffer_on_disconnect() {
    let mut rig = Rig::of(8, true);
    rig.connect();
    rig.feed(Event::Fetched([90, 3, 70, 4].map(|seq| item(seq, Qos::AtLeastOnce)).to_vec()));
    assert!(rig.ack(70, 0).contains(&Command::Settle { seq: 70, outcome: Outcome::Held }));
    rig.feed(Event::Fetched(Vec::new()));
    let commands = rig.feed(Event::Lost(ReasonWord::ConnectionLost.into()));
    assert!(commands.contains(&Command::GiveBack(vec![90, 3, 4])), "{commands:?}");
    rig.now += SECOND;
    assert_eq!(rig.connect().last(), Some(&Command::Fetch { count: 8 }));
}
