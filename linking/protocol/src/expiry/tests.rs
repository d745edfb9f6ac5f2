use super::*;
use std::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

/// Test fixture: the state machine with which the leader expires silent remote actors, and a
/// simulated clock.
struct Rig {
    expiry: Expiry,
    now: Instant,
}

fn key(cluster: &str, actor: &str) -> ActorKey {
    ActorKey { cluster: cluster.into(), actor: actor.into() }
}

impl Rig {
    fn new(settings: ExpirySettings) -> Rig {
        let mut expiry = Expiry::new(settings);
        let now = Instant::now();
        expiry.handle(now, Event::Lead { actors: Vec::new(), held: Vec::new() });
        Rig { expiry, now }
    }

    fn feed(&mut self, event: Event) -> Vec<Command> {
        self.expiry.handle(self.now, event)
    }

    fn init(&mut self, cluster: &str, actor: &str, incarnation: u64, replaced: bool) {
        let actor = key(cluster, actor);
        assert_eq!(self.feed(Event::Init { actor, incarnation, replaced }), []);
    }

    fn beat(&mut self, cluster: &str, actor: &str) -> Vec<Command> {
        self.feed(Event::Heartbeat { actor: key(cluster, actor), incarnation: 1 })
    }

    fn after(&mut self, time: Duration) -> Vec<Command> {
        self.now += time;
        self.feed(Event::Tick)
    }
}

fn expire(cluster: &str, actor: &str) -> Command {
    Command::Expire { actor: key(cluster, actor), incarnation: 1 }
}

fn hold(cluster: &str) -> Command {
    Command::Hold { cluster: cluster.into() }
}

#[test]
fn silent_actor_expires_after_its_ttl_if_another_remote_node_is_active() {
    let mut rig = Rig::new(ExpirySettings::default());
    rig.init("eu", "n1", 1, false);
    rig.init("eu", "n2", 1, false);
    for _ in 0..2 {
        assert_eq!(rig.after(10 * SECOND), []);
        assert_eq!(rig.beat("eu", "n2"), []);
    }
    assert_eq!(rig.after(10 * SECOND), [], "the sibling's last heartbeat is too old");
    rig.beat("eu", "n2");
    assert_eq!(rig.after(SECOND), [expire("eu", "n1")]);
    assert_eq!(rig.after(SECOND), [], "expires only once");
}

#[test]
fn no_actor_expires_when_all_actors_of_a_remote_fall_silent_one_by_one() {
    let mut rig = Rig::new(ExpirySettings::default());
    rig.init("eu", "n1", 1, false);
    rig.now += 9 * SECOND;
    rig.init("eu", "n2", 1, false);
    for second in 1..=29 {
        assert_eq!(rig.after(SECOND), [], "{second}");
    }
    assert_eq!(rig.after(SECOND), [hold("eu")]);
    assert_eq!(rig.after(3600 * SECOND), []);
}

#[test]
fn routes_of_a_silent_remote_are_kept_until_its_next_heartbeat() {
    let mut rig = Rig::new(ExpirySettings::default());
    rig.init("eu", "n1", 1, false);
    assert_eq!(rig.after(30 * SECOND), [hold("eu")]);
    assert_eq!(rig.after(Duration::from_hours(10 * 365 * 24)), []);
    let release = Command::Release { actor: key("eu", "n1"), incarnation: 1 };
    assert_eq!(rig.beat("eu", "n1"), [release]);
    assert_eq!(rig.after(SECOND), []);
}

#[test]
fn silent_remote_is_removed_after_the_route_hold_time() {
    let route_hold = 3_600 * SECOND;
    let mut rig = Rig::new(ExpirySettings { route_hold, ..Default::default() });
    rig.init("eu", "n1", 1, false);
    rig.init("us", "n1", 1, false);
    rig.after(30 * SECOND);
    rig.now += route_hold - 31 * SECOND;
    rig.beat("us", "n1");
    assert_eq!(rig.after(SECOND), [Command::Forget { cluster: "eu".into() }]);
    assert_eq!(rig.after(SECOND), []);
}

#[test]
fn actors_of_a_silent_remote_expire_after_their_ttl_if_route_hold_is_zero() {
    let mut rig = Rig::new(ExpirySettings { route_hold: Duration::ZERO, ..Default::default() });
    rig.init("eu", "n1", 1, false);
    rig.now += 5 * SECOND;
    rig.init("eu", "n2", 1, false);
    assert_eq!(rig.after(25 * SECOND), [expire("eu", "n1")]);
    assert_eq!(rig.after(5 * SECOND), [expire("eu", "n2")]);
}

#[test]
fn heartbeat_from_one_remote_does_not_hide_the_silence_of_another() {
    let mut rig = Rig::new(ExpirySettings::default());
    rig.init("eu", "n1", 1, false);
    rig.init("us", "n1", 1, false);
    rig.now += 20 * SECOND;
    rig.beat("us", "n1");
    assert_eq!(rig.after(10 * SECOND), [hold("eu")]);
}

#[test]
fn new_leader_gives_every_actor_a_fresh_ttl() {
    let mut rig = Rig::new(ExpirySettings::default());
    rig.init("eu", "n1", 1, false);
    rig.now += 29 * SECOND;
    rig.feed(Event::Follow);
    assert_eq!(rig.after(60 * SECOND), [], "nothing expires without a leader");
    let stored = |actor| StoredActor {
        actor: key("eu", actor),
        incarnation: 1,
        sweeping: false,
        seen_ms: 0,
    };
    rig.feed(Event::Lead { actors: vec![stored("n1"), stored("n2")], held: Vec::new() });
    assert_eq!(rig.after(29 * SECOND), []);
    rig.beat("eu", "n2");
    assert_eq!(rig.after(SECOND), []);
    rig.now += 9 * SECOND;
    rig.beat("eu", "n2");
    assert_eq!(rig.after(SECOND), [expire("eu", "n1")]);
}

#[test]
fn heartbeat_ends_a_remotes_silence_recorded_by_the_previous_leader() {
    let mut rig = Rig::new(ExpirySettings::default());
    let stored =
        StoredActor { actor: key("eu", "n1"), incarnation: 1, sweeping: false, seen_ms: 0 };
    rig.feed(Event::Lead { actors: vec![stored], held: vec!["eu".into()] });
    assert_eq!(rig.after(60 * SECOND), [], "held already");
    assert!(matches!(rig.beat("eu", "n1")[..], [Command::Release { .. }]));
}

#[test]
fn heartbeat_of_an_older_incarnation_does_not_prevent_expiry() {
    let mut rig = Rig::new(ExpirySettings { route_hold: Duration::ZERO, ..Default::default() });
    rig.init("eu", "n1", 2, false);
    rig.now += 29 * SECOND;
    rig.beat("eu", "n1");
    let gone = Command::Expire { actor: key("eu", "n1"), incarnation: 2 };
    assert_eq!(rig.after(SECOND), [gone]);
}

#[test]
fn routes_from_before_a_bootstrap_are_removed_at_a_heartbeat_after_its_last_batch() {
    let mut rig = Rig::new(ExpirySettings::default());
    rig.init("eu", "n1", 1, true);
    let sweep = Command::Sweep { actor: key("eu", "n1"), incarnation: 1 };
    rig.feed(Event::BatchReceived { actor: key("eu", "n1"), incarnation: 1 });
    rig.now += 5 * SECOND;
    assert_eq!(rig.beat("eu", "n1"), [], "a batch is being applied");
    rig.feed(Event::BatchApplied { actor: key("eu", "n1"), incarnation: 1 });
    assert_eq!(rig.beat("eu", "n1"), [], "the next batch may be on its way");
    rig.now += BATCH_PAUSE;
    assert_eq!(rig.beat("eu", "n1"), [sweep]);
    assert_eq!(rig.beat("eu", "n1"), []);
}

#[test]
fn routes_from_before_a_bootstrap_are_removed_after_10_s_without_a_route_batch() {
    let mut rig = Rig::new(ExpirySettings::default());
    rig.init("eu", "n1", 1, true);
    rig.now += SECOND;
    rig.beat("eu", "n1");
    assert_eq!(rig.after(8 * SECOND), []);
    let sweep = Command::Sweep { actor: key("eu", "n1"), incarnation: 1 };
    assert_eq!(rig.after(SECOND), [sweep]);
}

#[test]
fn interrupted_bootstrap_keeps_the_old_routes() {
    let mut rig = Rig::new(ExpirySettings::default());
    rig.init("eu", "n1", 1, true);
    rig.feed(Event::BatchReceived { actor: key("eu", "n1"), incarnation: 1 });
    rig.feed(Event::BatchApplied { actor: key("eu", "n1"), incarnation: 1 });
    assert_eq!(rig.after(29 * SECOND), [], "no sign of life since the last batch");
    rig.init("eu", "n1", 1, false);
    assert_eq!(rig.beat("eu", "n1"), [], "the bootstrap restarts");
}

#[test]
fn externally_removed_actor_is_not_expired_again() {
    let mut rig = Rig::new(ExpirySettings::default());
    rig.init("eu", "n1", 1, false);
    rig.init("us", "n1", 1, false);
    rig.feed(Event::ActorRemoved(key("eu", "n1")));
    rig.feed(Event::ActorRemoved(key("us", "n1")));
    assert_eq!(rig.after(60 * SECOND), []);
}

#[test]
fn remote_actor_past_its_ttl_expires_only_at_the_next_gc_interval() {
    let settings = ExpirySettings {
        route_hold: Duration::ZERO,
        gc_interval: 20 * SECOND,
        ..ExpirySettings::default()
    };
    let mut rig = Rig::new(settings);
    rig.init("eu", "n1", 1, false);
    assert_eq!(rig.after(15 * SECOND), []);
    assert_eq!(rig.after(19 * SECOND), [], "the TTL has passed, but no check is due");
    assert_eq!(rig.after(SECOND), [expire("eu", "n1")]);
}
