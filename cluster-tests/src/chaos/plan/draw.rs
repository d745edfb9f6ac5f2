//! Picks random faults for the fault schedule (plan) of a chaos run.

use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::{DiskFault, Fault, LinkFault, Lost, Shape, Target};

/// The set of fault kinds from which a plan picks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Menu {
    Network,
    /// Some network faults, plus faults that kill or pause processes.
    Processes,
    Whole,
}

/// A kind of fault, without its randomly chosen parameters.
#[derive(Debug, Clone, Copy)]
enum Kind {
    Partition,
    Asymmetric,
    Unanswered,
    HalfOpen,
    Reset,
    Flapping,
    Slow,
    Link,
    Kill,
    Pause,
    Clock,
    Disk,
    PowerLoss,
    Damage,
    Guest,
    Transfer,
    Snapshot,
    Storm,
    RemoteRestarts,
    KillMajority,
    KillAll,
}

impl Menu {
    /// The fault kinds to pick from. A kind that is listed twice is picked twice as often.
    fn kinds(self) -> &'static [Kind] {
        use Kind::*;
        match self {
            Self::Network => &[
                Partition, Partition, Asymmetric, Unanswered, HalfOpen, Reset, Flapping, Slow,
                Link, Transfer,
            ],
            Self::Processes => &[
                Flapping,
                Slow,
                Link,
                Kill,
                Kill,
                Pause,
                Disk,
                Damage,
                Snapshot,
                Storm,
                RemoteRestarts,
            ],
            Self::Whole => &[
                Partition,
                Partition,
                Asymmetric,
                Unanswered,
                HalfOpen,
                Reset,
                Flapping,
                Slow,
                Link,
                Kill,
                Kill,
                Pause,
                Clock,
                Disk,
                PowerLoss,
                Damage,
                Guest,
                Transfer,
                Snapshot,
                Storm,
                RemoteRestarts,
                KillMajority,
                KillAll,
            ],
        }
    }
}

/// Picks the node that a fault targets: the leader half of the time, otherwise a follower.
fn target(random: &mut StdRng) -> Target {
    match random.random_bool(0.5) {
        true => Target::Leader,
        false => Target::Follower(random.random_range(0..8)),
    }
}

fn one_of<T: Copy>(random: &mut StdRng, all: &[T]) -> T {
    *all.choose(random).expect("the lists below are not empty")
}

pub(super) fn draw(random: &mut StdRng, menu: Menu) -> Fault {
    let target = target(random);
    match one_of(random, menu.kinds()) {
        Kind::Partition => {
            let shapes = [Shape::LeaderAlone, Shape::FollowerAlone, Shape::Bridge, Shape::All];
            Fault::Partition { shape: one_of(random, &shapes) }
        }
        Kind::Asymmetric => {
            Fault::Asymmetric { target, lost: one_of(random, &[Lost::Requests, Lost::Replies]) }
        }
        Kind::Unanswered => Fault::Unanswered { target },
        Kind::HalfOpen => Fault::HalfOpen { target },
        Kind::Reset => Fault::Reset { target },
        Kind::Flapping => Fault::Flapping { target, period_ms: random.random_range(200..2_000) },
        Kind::Slow => Fault::Slow {
            target,
            delay_ms: random.random_range(5..200),
            slice_bytes: one_of(random, &[0, 256]),
        },
        Kind::Link => {
            let links = [LinkFault::Silent, LinkFault::Reset, LinkFault::Paused];
            Fault::Link { what: one_of(random, &links) }
        }
        Kind::Kill => Fault::Kill { target, torn: random.random_ratio(1, 3) },
        Kind::Pause => Fault::Pause { target },
        Kind::Clock => Fault::Clock { target, jump_s: one_of(random, &[-3_600, 3_600]) },
        Kind::Disk => {
            let disks = [DiskFault::Full, DiskFault::Short, DiskFault::Slow];
            Fault::Disk { target, what: one_of(random, &disks) }
        }
        Kind::PowerLoss => Fault::PowerLoss,
        Kind::Damage => Fault::Damage { follower: random.random_range(0..8) },
        Kind::Guest => Fault::Guest,
        Kind::Transfer => Fault::Transfer,
        Kind::Snapshot => Fault::Snapshot { down: random.random_range(0..8) },
        Kind::Storm => Fault::Storm { clients: if menu == Menu::Whole { 500 } else { 60 } },
        Kind::RemoteRestarts => Fault::Link { what: LinkFault::RemoteRestarts },
        Kind::KillMajority => Fault::KillMajority,
        Kind::KillAll => Fault::KillAll,
    }
}

/// Picks the final fault of a long chaos run. These fault kinds are not in the general random
/// selection, because adding them there would change the faults that existing seeds produce.
pub(super) fn last_of(seed: u64) -> Fault {
    let target = Target::Follower(0);
    let link = |what| Fault::Link { what };
    match seed % 4 {
        0 => Fault::Lag { target },
        1 => link(LinkFault::Edited),
        2 => link(LinkFault::Disabled),
        _ => link(LinkFault::Recreated),
    }
}

/// Picks the fault that overlaps a growth or a shrinkage, if any. Each of these also works while
/// the fourth node is the leader.
pub(super) fn during_resize(number: u64) -> Option<Fault> {
    let (leader, follower) = (Target::Leader, Target::Follower(0));
    match number % 7 {
        0 => None,
        1 => Some(Fault::Kill { target: leader, torn: false }),
        2 => Some(Fault::Partition { shape: Shape::LeaderAlone }),
        3 => Some(Fault::Pause { target: follower }),
        4 => Some(Fault::Kill { target: follower, torn: false }),
        5 => Some(Fault::Reset { target: leader }),
        _ => Some(Fault::Flapping { target: follower, period_ms: 800 }),
    }
}
