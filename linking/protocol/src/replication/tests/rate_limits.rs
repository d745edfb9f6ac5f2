//! Tests with a remote that answers 0x97 above a rate limit.

use super::*;
use std::collections::{BTreeSet, VecDeque};

/// A remote whose allowance is refilled continuously, up to that of one second.
struct Limited {
    rig: Rig,
    bytes_per_s: usize,
    /// The allowance that a packet takes at least, which limits the message rate.
    packet_bytes_min: usize,
    allowance: usize,
    routes: BTreeSet<RouteKey>,
    heartbeats: usize,
    is_closed: bool,
}

impl Limited {
    /// An actor that awaits its route snapshot.
    fn new(bytes_per_s: usize) -> Limited {
        let now = Instant::now();
        let settings = ReplicationSettings { pending_keys_max: PENDING_KEYS_MAX, ..settings() };
        let mut rig = Rig { actor: Replication::new(settings, 1000, Box::new(|| 7), now), now };
        rig.accepted(true);
        Limited {
            rig,
            bytes_per_s,
            packet_bytes_min: 0,
            allowance: bytes_per_s,
            routes: BTreeSet::new(),
            heartbeats: 0,
            is_closed: false,
        }
    }

    fn feed(&mut self, event: Event) {
        let mut commands = VecDeque::from(self.rig.feed(event));
        while let Some(command) = commands.pop_front() {
            self.is_closed |= command == Command::Close;
            let Command::Publish(Packet { token: Some(token), payload, .. }) = &command else {
                continue;
            };
            let left = self.allowance.checked_sub(payload.len().max(self.packet_bytes_min));
            if let Some(left) = left {
                let accepted = std::slice::from_ref(&command);
                self.allowance = left;
                self.routes.extend(routes(accepted).into_iter().map(|op| op.key));
                self.heartbeats += heartbeats(accepted);
            }
            let code = if left.is_some() { 0x10.into() } else { ReasonCode::QUOTA_EXCEEDED };
            commands.extend(self.rig.feed(Event::PubAck { token: *token, code }));
        }
    }

    /// Ticks at the actor's deadlines, for `time` or until it closes the connection.
    fn run(&mut self, time: Duration) {
        let end = self.rig.now + time;
        while let Some(at) = self.rig.actor.next_deadline().filter(|at| *at <= end)
            && !self.is_closed
        {
            assert!(at > self.rig.now, "the deadline has already passed");
            let refill = self.bytes_per_s * (at - self.rig.now).as_millis() as usize / 1_000;
            self.allowance = self.bytes_per_s.min(self.allowance + refill);
            self.rig.now = at;
            self.feed(Event::Tick);
        }
    }

    fn assert_online_with(&self, routes: usize) {
        assert_eq!(self.rig.actor.phase(), (Phase::Online, None));
        assert_eq!((self.routes.len(), self.is_closed), (routes, false));
        assert_eq!(self.rig.actor.counters().sent_adds, routes as u64);
    }
}

/// Routes of 50 bytes each.
fn table(routes: usize) -> impl Iterator<Item = RouteKey> {
    (0..routes).map(|n| format!("plant/device-{n:06}")).map(|it| RouteKey::new(&it, &it))
}

fn added(routes: usize) -> Event {
    Event::Routes(table(routes).map(|key| RouteOp::add(&key.filter, &key.id)).collect())
}

#[test]
fn bootstrap_above_the_byte_rate_completes_on_one_connection() {
    let mut remote = Limited::new(10_000);
    remote.feed(Event::Snapshot(table(5_000).collect()));
    remote.run(60 * SECOND);
    remote.assert_online_with(5_000);
}

#[test]
fn route_changes_above_the_byte_rate_are_sent_in_smaller_batches() {
    let mut remote = Limited::new(10_000);
    remote.feed(Event::Snapshot(Vec::new()));
    remote.feed(added(600));
    remote.run(SECOND);
    assert_eq!(remote.rig.feed(Event::Awaited), [], "a SUBACK does not end the pause");
    remote.run(10 * SECOND);
    remote.assert_online_with(600);
}

#[test]
fn message_rate_starves_neither_batches_nor_heartbeats() {
    let mut remote = Limited::new(10_000);
    remote.packet_bytes_min = 10_000;
    remote.feed(Event::Snapshot(table(3_000).collect()));
    remote.run(60 * SECOND);
    remote.assert_online_with(3_000);
    assert!(remote.heartbeats >= 5, "{}", remote.heartbeats);
}

#[test]
fn batches_grow_again_when_the_remote_accepts_them() {
    let mut remote = Limited::new(0);
    remote.feed(Event::Snapshot(table(5_000).collect()));
    remote.run(12 * SECOND);
    remote.bytes_per_s = 1 << 30;
    remote.run(2 * SECOND);
    remote.assert_online_with(5_000);
    assert!(remote.rig.actor.counters().batches < 150);
}

#[test]
fn lasting_quota_refusal_is_reported() {
    for (snapshot, changes) in [(600, 0), (0, 600), (0, 0)] {
        let mut remote = Limited::new(0);
        remote.feed(Event::Snapshot(table(snapshot).collect()));
        remote.feed(added(changes));
        remote.run(20 * SECOND);
        assert_eq!((remote.is_closed, remote.rig.word()), (true, Some(ReasonWord::QuotaExceeded)));
    }
}
