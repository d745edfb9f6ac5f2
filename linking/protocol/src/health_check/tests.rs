use super::*;

/// Test fixture: a healthy link that is checked once per simulated second.
struct Rig {
    checkup: Checkup,
    now: Instant,
    signs: HealthSignals,
}

impl Rig {
    fn new() -> Rig {
        let signs = HealthSignals {
            online: true,
            heard: true,
            refused: false,
            skewed: false,
            answers: AckCounts::default(),
        };
        let mut rig = Rig { checkup: Checkup::default(), now: Instant::now(), signs };
        rig.signs.online = false;
        assert_eq!(rig.look(), Finding::default());
        rig.signs.online = true;
        // Wait until the minimum interval between handshakes has passed.
        assert_eq!(rig.during(60, |_| {}), (0, None));
        rig
    }

    fn look(&mut self) -> Finding {
        self.now += Duration::from_secs(1);
        self.checkup.look(self.now, self.signs)
    }

    /// Runs one check per second. Returns the number of handshakes requested, and the final fault.
    fn during(&mut self, seconds: u32, each: impl Fn(&mut AckCounts)) -> (u32, Option<Fault>) {
        let (mut asked, mut fault) = (0, None);
        for _ in 0..seconds {
            each(&mut self.signs.answers);
            let found = self.look();
            asked += u32::from(found.ask);
            fault = found.fault;
        }
        (asked, fault)
    }
}

#[test]
fn health_check_repeats_the_handshake_with_a_silent_remote_then_reports_a_fault() {
    let mut rig = Rig::new();
    rig.signs.heard = false;
    assert_eq!(rig.look(), Finding { ask: true, fault: None });
    assert_eq!(rig.during(14, |_| {}), (0, None));
    assert_eq!(rig.during(1, |_| {}), (0, Some(Fault::Silent)));
    rig.signs.heard = true;
    assert_eq!(rig.look(), Finding::default());
}

#[test]
fn offline_link_reports_no_health_fault() {
    let mut rig = Rig::new();
    (rig.signs.heard, rig.signs.online) = (false, false);
    assert_eq!(rig.during(100, |answers| answers.forbidden += 1), (0, None));
    // After the remote accepts this cluster's handshake, it gets the full grace period to connect
    // back.
    rig.signs.online = true;
    assert_eq!(rig.during(15, |_| {}), (0, None));
    assert_eq!(rig.during(1, |_| {}), (0, Some(Fault::Silent)));
}

#[test]
fn refused_forwarding_connection_repeats_the_handshake_at_once() {
    let mut rig = Rig::new();
    assert_eq!(rig.during(100, |answers| answers.unwanted += 1), (0, None));
    rig.signs.refused = true;
    assert_eq!(rig.look(), Finding { ask: true, fault: None });
    assert_eq!(rig.look(), Finding::default());
}

#[test]
fn link_fault_for_unauthorized_messages_clears_after_a_delivery_or_one_minute() {
    let mut rig = Rig::new();
    assert_eq!(rig.during(1, |answers| answers.forbidden += 1), (1, None));
    assert_eq!(rig.during(5, |_| {}), (0, Some(Fault::Forbidden)));
    assert_eq!(rig.during(1, |answers| answers.taken += 1), (0, None));
    rig.during(1, |answers| answers.forbidden += 1);
    assert_eq!(rig.during(59, |_| {}).1, Some(Fault::Forbidden));
    assert_eq!(rig.during(1, |_| {}).1, None);
}

#[test]
fn health_check_repeats_handshakes_less_often_until_a_different_problem_appears() {
    let mut rig = Rig::new();
    let (asked, _) = rig.during(3_600, |answers| answers.forbidden += 1);
    assert!((8..=10).contains(&asked), "{asked}");
    rig.during(60, |_| {});
    rig.signs.heard = false;
    assert_eq!(rig.during(30, |_| {}).0, 1);
}

#[test]
fn health_check_ignores_a_reset_of_the_ack_counters() {
    let mut rig = Rig::new();
    rig.signs.answers = AckCounts { taken: 10, unwanted: 10, forbidden: 0 };
    rig.look();
    rig.signs.answers = AckCounts::default();
    assert_eq!(rig.during(60, |_| {}), (0, None));
}
