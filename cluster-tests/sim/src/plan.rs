//! Draws the clusters, their links and the faults of one run from its seed.

mod faults;
mod link;

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng};

pub(crate) use self::faults::{Damage, Fault, LoneFault, Outage, Round, Timed};
pub(crate) use self::link::{Buffer, Link, LinkKind};

/// The index of a machine, from 0.
pub(crate) type Machine = usize;

const ROUNDS: usize = 5;

/// Cluster `a` has the devices and most faults. It is linked with `b`, and `b` may be linked with `c`.
/// Regions are all linked with each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cluster {
    #[default]
    A,
    B,
    C,
}

impl Cluster {
    pub(crate) const ALL: [Self; 3] = [Self::A, Self::B, Self::C];

    pub(crate) fn name(self) -> &'static str {
        ["a", "b", "c"][self as usize]
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The number of machines in each cluster.
    sizes: [usize; 3],
    /// `session.copies` in `a`.
    pub(crate) copies: usize,
    pub(crate) durability: &'static str,
    pub(crate) latency_max: Duration,
    pub(crate) link: Option<Link>,
    pub(crate) has_small_queues: bool,
    /// Whether `cluster.lost_after` is shorter than the longest faults.
    pub(crate) is_impatient: bool,
    /// Whether a disk that is low, full or slow also fails reads. This needs copies, because a node ends
    /// if it cannot load a journal that has none.
    pub(crate) has_read_errors: bool,
    /// How far the wall clock of each machine is ahead at the start.
    pub(crate) clock_errors_ms: Vec<i64>,
    pub(crate) lone_fault: Option<LoneFault>,
    pub(crate) rounds: Vec<Round>,
}

impl Plan {
    /// Draws a plan, whose link is of the given `kind` if there is one.
    pub(crate) fn of_seed(seed: u64, kind: Option<LinkKind>) -> Self {
        let random = &mut SmallRng::seed_from_u64(seed);
        let (nodes, copies) = (pick(random, &[3, 3, 3, 4, 5]), pick(random, &[3, 3, 3, 3, 1]));
        let latency_max = Duration::from_millis(pick(random, &[2, 10, 40]));
        let mut rounds = Vec::from_iter((0..ROUNDS).map(|_| Round::draw(random, nodes, copies)));
        let durability = pick(random, &["local", "local", "local+fsync"]);
        // A second generator, so that each seed keeps the rest of its plan.
        let second = &mut SmallRng::seed_from_u64(!seed);
        let link = Link::draw(random, kind).map(|it| it.draw_paging(second).draw_regions(second));
        let mut sizes = link.map_or([nodes, 0, 0], |link| match link.kind {
            LinkKind::Emqx => [nodes, 1, 0],
            _ => [nodes, pick(random, &[1, 1, 3]), random.random_ratio(1, 5).into()],
        });
        if link.is_some_and(|link| link.logins_from.is_some()) && second.random_ratio(1, 4) {
            sizes[Cluster::C as usize] = 1;
        }
        let remote_error_ms = pick(random, &[0, 0, 0, -600_000, 600_000]);
        let error_ms = |machine| {
            random.random_range(-300..300) + if machine < nodes { 0 } else { remote_error_ms }
        };
        let mut plan = Self {
            clock_errors_ms: (0..sizes.iter().sum()).map(error_ms).collect(),
            has_small_queues: random.random_ratio(1, 8),
            is_impatient: random.random_ratio(1, 5),
            has_read_errors: false,
            lone_fault: None,
            rounds: Vec::new(),
            sizes,
            copies,
            durability,
            latency_max,
            link,
        };
        rounds.iter_mut().for_each(|round| round.add_surroundings(random, &plan));
        rounds.iter_mut().for_each(|round| round.add_partial_faults(second, &plan));
        (plan.lone_fault, plan.rounds) = (LoneFault::draw(second, &plan), rounds);
        plan.has_read_errors = copies > 1 && second.random_ratio(1, 3);
        plan
    }

    pub(crate) fn machines(&self, cluster: Cluster) -> Range<Machine> {
        let first = self.sizes[..cluster as usize].iter().sum();
        first..first + self.sizes[cluster as usize]
    }

    /// The machines of a cluster that run SpanMQ.
    pub(crate) fn nodes(&self, cluster: Cluster) -> Range<Machine> {
        if cluster == Cluster::B && self.is(LinkKind::Emqx) { 0..0 } else { self.machines(cluster) }
    }

    pub(crate) fn cluster_of(&self, machine: Machine) -> Cluster {
        let has_it = |cluster: &Cluster| self.machines(*cluster).contains(&machine);
        Cluster::ALL.into_iter().find(has_it).expect("the machine exists")
    }

    /// How many copies each home of a cluster has.
    pub(crate) fn copies_in(&self, cluster: Cluster) -> usize {
        if cluster == Cluster::A { self.copies } else { self.machines(cluster).len() }
    }

    pub(crate) fn lost_after(&self) -> Duration {
        Duration::from_secs(if self.is_impatient { 5 } else { 60 })
    }

    pub(crate) fn is(&self, kind: LinkKind) -> bool {
        self.link.is_some_and(|link| link.kind == kind)
    }

    /// The clusters between which trucks move.
    pub(crate) fn regions(&self) -> Vec<Cluster> {
        let has_regions = self.link.is_some_and(|link| link.logins_from.is_some());
        Cluster::ALL.into_iter().filter(|it| has_regions && !self.nodes(*it).is_empty()).collect()
    }

    /// Whether all clocks stay within a second of each other.
    pub(crate) fn has_close_clocks(&self) -> bool {
        self.clock_errors_ms.iter().all(|it| it.abs() < 500)
            && !self.has(|it| matches!(it, Fault::ClockStep(..) | Fault::BootBehind(_)))
    }

    pub(crate) fn has(&self, is_it: impl Fn(Fault) -> bool) -> bool {
        self.rounds.iter().flat_map(|round| &round.faults).any(|it| is_it(it.fault))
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
        let Self { sizes, copies, durability, latency_max, clock_errors_ms, .. } = self;
        write!(f, "{sizes:?} machines, session.copies = {copies}, durability = {durability}")?;
        write!(f, ", latency up to {latency_max:?}, clocks ahead by {clock_errors_ms:?} ms")?;
        let options = [
            (self.has_small_queues, "small queues"),
            (self.is_impatient, "impatient"),
            (self.has_read_errors, "read errors"),
        ];
        options.iter().filter(|it| it.0).try_for_each(|it| write!(f, ", {}", it.1))?;
        self.link.iter().try_for_each(|link| write!(f, "\n  {link:?}"))?;
        self.lone_fault.iter().try_for_each(|it| write!(f, "\n  alone: {it:?}"))?;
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
        for plan in (0..500).map(|seed| Plan::of_seed(seed, None)) {
            let lossy = |round: &&Round| round.faults.iter().any(|it| it.fault.loses_data());
            for round in plan.rounds.iter().filter(lossy) {
                let others = round.faults.iter().skip(1).map(|it| it.fault);
                let of_link = others.filter(|it| !it.loses_data()).count();
                assert!(of_link == round.faults.len() - 1 && of_link <= 1, "{plan}");
                assert_eq!(plan.copies, 3, "{plan}");
                losses += 1;
            }
        }
        assert!(losses > 100, "{losses}");
    }
}
