//! Draws the size, the settings and the faults of one run from its seed.

use std::fmt;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng, SeedableRng};

/// The index of a machine, from 0.
pub(crate) type Machine = usize;

const ROUNDS: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) nodes: usize,
    pub(crate) copies: usize,
    pub(crate) durability: &'static str,
    pub(crate) latency_max: Duration,
    pub(crate) rounds: Vec<Round>,
}

/// Faults that overlap. All have ended before the next round, but the cluster may not have recovered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Round {
    pub(crate) faults: Vec<Timed>,
    pub(crate) pause: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timed {
    pub(crate) fault: Fault,
    pub(crate) after: Duration,
    pub(crate) lasts: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// `kill -9`: the connections are closed.
    Kill(Machine),
    KillAll,
    /// The node ends, and its peers notice only by its silence.
    PowerOff(Machine),
    /// SIGTERM.
    Stop(Machine),
    Isolate(Machine, Outage),
    Cut(Machine, Machine, Outage),
    /// Only the free space is gone, so the node protects its reserve.
    LowDisk(Machine),
    /// Writes to journals and spools fail.
    FullDisk(Machine),
    SlowDisk(Machine),
    Drain(Machine),
    /// Asks the first node to move its homes to the second.
    Move(Machine, Machine),
    /// The node is killed, and returns with damaged journals.
    Damage(Machine, Damage),
    /// The node is lost and removed, and an empty one joins in its place.
    Replace(Machine),
}

/// What happens to the packets on a broken path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    Dropped,
    /// They arrive when the path works again, as TCP's retransmissions do.
    Delayed,
    DroppedOneWay,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Damage {
    /// The end of each journal is missing, as after a power loss.
    LostTail,
    /// The journals are those from before the previous round.
    OldBackup,
    Emptied,
}

impl Fault {
    /// Whether a node loses acknowledged data. A cluster survives that only on one node at a time,
    /// so such a fault comes alone, and between two times at which all copies are in sync.
    pub(crate) fn loses_data(self) -> bool {
        matches!(self, Self::Damage(..) | Self::Replace(_))
    }

    fn draw(random: &mut SmallRng, nodes: usize) -> Self {
        let node = random.random_range(0..nodes);
        let other = (node + random.random_range(1..nodes)) % nodes;
        let outage = pick(random, &[Outage::Dropped, Outage::Delayed, Outage::DroppedOneWay]);
        match random.random_range(0..17) {
            0..3 => Self::Kill(node),
            3 => Self::KillAll,
            4 | 5 => Self::PowerOff(node),
            6 => Self::Stop(node),
            7..10 => Self::Isolate(node, outage),
            10 => Self::Cut(node, other, outage),
            11 => Self::LowDisk(node),
            12 => Self::FullDisk(node),
            13 => Self::SlowDisk(node),
            14 => Self::Drain(node),
            _ => Self::Move(node, other),
        }
    }

    fn draw_data_loss(random: &mut SmallRng, nodes: usize) -> Self {
        let node = random.random_range(0..nodes);
        let damages = [Damage::LostTail, Damage::OldBackup, Damage::Emptied];
        match random.random_ratio(1, 4) {
            true => Self::Replace(node),
            false => Self::Damage(node, pick(random, &damages)),
        }
    }
}

impl Plan {
    pub(crate) fn of_seed(seed: u64) -> Self {
        let random = &mut SmallRng::seed_from_u64(seed);
        let (nodes, copies) = (pick(random, &[3, 3, 3, 4, 5]), pick(random, &[3, 3, 3, 3, 1]));
        let latency_max = Duration::from_millis(pick(random, &[2, 10, 40]));
        let rounds = (0..ROUNDS).map(|_| Round::draw(random, nodes, copies)).collect();
        let durability = pick(random, &["local", "local", "local+fsync"]);
        Self { nodes, copies, durability, latency_max, rounds }
    }
}

impl Round {
    fn draw(random: &mut SmallRng, nodes: usize, copies: usize) -> Self {
        let faults = match copies > 1 && random.random_ratio(1, 5) {
            true => vec![Fault::draw_data_loss(random, nodes)],
            false => (0..random.random_range(1..=3)).map(|_| Fault::draw(random, nodes)).collect(),
        };
        // Most timeouts of a cluster are between 0.4 s and 5 s. Faults end before, among and after them.
        let timed = |fault| {
            let lasts_max = pick(random, &[300, 3_000, 9_000]);
            Timed { fault, after: up_to(random, 1_500), lasts: up_to(random, lasts_max) }
        };
        Self { faults: faults.into_iter().map(timed).collect(), pause: up_to(random, 3_000) }
    }
}

fn pick<T: Copy>(random: &mut SmallRng, from: &[T]) -> T {
    *from.choose(random).expect("the list is not empty")
}

fn up_to(random: &mut SmallRng, millis: u64) -> Duration {
    Duration::from_millis(random.random_range(1..=millis))
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, copies, durability, latency_max, .. } = self;
        write!(f, "{nodes} nodes, session.copies = {copies}, durability = {durability}")?;
        write!(f, ", latency up to {latency_max:?}")?;
        for (number, round) in (1..).zip(&self.rounds) {
            for Timed { fault, after, lasts } in &round.faults {
                write!(f, "\n  round {number}: {fault:?} after {after:?}, for {lasts:?}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_lost_only_by_a_single_fault_in_a_cluster_with_copies() {
        let mut losses = 0;
        for plan in (0..500).map(Plan::of_seed) {
            let lossy = |round: &&Round| round.faults.iter().any(|it| it.fault.loses_data());
            for round in plan.rounds.iter().filter(lossy) {
                assert_eq!((round.faults.len(), plan.copies), (1, 3), "{plan}");
                losses += 1;
            }
        }
        assert!(losses > 100, "{losses}");
    }
}
