//! Collects the activity of remote replication actors on this node, for the Raft leader (W-28).
//!
//! On the leader, a heartbeat ends an actor's route bootstrap. It must therefore not overtake a
//! route batch that is still going through the Raft log, and is withheld until that is applied.

use std::collections::HashMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spanmq_link_protocol::upstream::ActorKey;

/// Maximum number of actors in one report. The rest are left for the next report.
const ACTORS_PER_REPORT_MAX: usize = 10_000;

/// The activity of one remote actor that a node has seen since its last report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The name of the remote cluster.
    pub cluster: String,
    /// The name of the remote's replication actor.
    pub actor: String,
    /// The incarnation of the actor that was active.
    pub incarnation: u64,
    /// Whether the actor completed a handshake.
    pub handshake: bool,
    /// Whether the actor has sent route changes: true if a route batch was received or applied
    /// since the last report to the leader, or is still being applied.
    pub batches: bool,
    /// True if the actor sent a heartbeat after its last route batch and no batch is still being
    /// applied. Only then may the leader be told about the heartbeat.
    pub heartbeat: bool,
}

/// A kind of activity on a remote actor's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sign {
    Handshake,
    BatchReceived,
    /// A route batch was applied or refused, so it is no longer in flight.
    BatchDone,
    Heartbeat,
}

#[derive(Debug, Default)]
struct Heard {
    incarnation: u64,
    handshake: bool,
    batches: bool,
    heartbeat: bool,
    in_flight: u32,
}

/// The activity of all remote actors since the last report.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats {
    heard: Mutex<HashMap<ActorKey, Heard>>,
}

impl Heartbeats {
    pub(crate) fn note(&self, actor: &ActorKey, incarnation: u64, sign: Sign) {
        let mut heard = self.heard.lock();
        let entry = heard.entry(actor.clone()).or_default();
        if incarnation > entry.incarnation {
            *entry = Heard { incarnation, ..Heard::default() };
        } else if incarnation < entry.incarnation {
            return;
        }
        match sign {
            Sign::Handshake => entry.handshake = true,
            Sign::BatchReceived => {
                (entry.batches, entry.heartbeat) = (true, false);
                entry.in_flight += 1;
            }
            Sign::BatchDone => {
                (entry.batches, entry.heartbeat) = (true, false);
                entry.in_flight = entry.in_flight.saturating_sub(1);
            }
            Sign::Heartbeat => entry.heartbeat = true,
        }
    }

    /// Returns the remote actors' activity since the last call, to send to the leader, and resets
    /// it.
    pub(crate) fn take(&self) -> Vec<Heartbeat> {
        let mut heard = self.heard.lock();
        let mut report = Vec::new();
        heard.retain(|key, entry| {
            if report.len() == ACTORS_PER_REPORT_MAX {
                return true;
            }
            let idle = entry.in_flight == 0;
            report.push(Heartbeat {
                cluster: key.cluster.clone(),
                actor: key.actor.clone(),
                incarnation: entry.incarnation,
                handshake: std::mem::take(&mut entry.handshake),
                batches: std::mem::take(&mut entry.batches) || !idle,
                heartbeat: idle && entry.heartbeat,
            });
            !idle
        });
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> ActorKey {
        ActorKey { cluster: "eu".into(), actor: "n1@h".into() }
    }

    fn only(heartbeats: &Heartbeats) -> Heartbeat {
        let mut report = heartbeats.take();
        assert_eq!(report.len(), 1);
        report.remove(0)
    }

    #[test]
    fn heartbeat_is_reported_only_after_the_preceding_route_batch_is_applied() {
        let heartbeats = Heartbeats::default();
        heartbeats.note(&key(), 1, Sign::BatchReceived);
        heartbeats.note(&key(), 1, Sign::Heartbeat);
        let first = only(&heartbeats);
        assert!(first.batches && !first.heartbeat);
        heartbeats.note(&key(), 1, Sign::BatchDone);
        let second = only(&heartbeats);
        assert!(second.batches && !second.heartbeat, "a batch came after the heartbeat");
        heartbeats.note(&key(), 1, Sign::Heartbeat);
        assert!(only(&heartbeats).heartbeat);
        assert_eq!(heartbeats.take(), []);
    }

    #[test]
    fn heartbeat_report_covers_only_the_newest_incarnation_of_a_remote_actor() {
        let heartbeats = Heartbeats::default();
        heartbeats.note(&key(), 1, Sign::BatchReceived);
        heartbeats.note(&key(), 2, Sign::Handshake);
        heartbeats.note(&key(), 1, Sign::Heartbeat);
        let heartbeat = only(&heartbeats);
        assert_eq!(
            (heartbeat.incarnation, heartbeat.handshake, heartbeat.heartbeat),
            (2, true, false)
        );
        assert!(!heartbeat.batches);
    }
}
