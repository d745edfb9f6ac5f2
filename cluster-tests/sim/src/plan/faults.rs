//! The faults of a plan, and how they are drawn.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;

use super::{Cluster, LinkKind, Machine, Plan, pick, up_to};

/// EMQX must keep its half disabled for this long, or the link cannot notice (docs/limitations.md).
const DISABLED_MIN: Duration = Duration::from_secs(6);

/// A release of EMQX that never asks for the routes gets them at once only after this long (W-22).
const RESTART_MIN: Duration = Duration::from_secs(11);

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
    KillAll(Cluster),
    /// The node ends, and its peers notice only by its silence.
    PowerOff(Machine),
    /// SIGTERM.
    Stop(Machine),
    Isolate(Machine, Outage),
    Cut(Machine, Machine, Outage),
    /// The round trip between a node and the other members is over a second, without loss.
    Distant(Machine),
    /// Only the free space is gone, so the node protects its reserve.
    LowDisk(Machine),
    /// Writes to journals and spools fail.
    FullDisk(Machine),
    SlowDisk(Machine),
    /// All machines of `a` share a storage whose syncs outlast the election timeout.
    SlowStorage,
    /// All machines of `a` are starved: their blocking work and each packet between them are late.
    Overload,
    Drain(Machine),
    /// Asks the first node to move its homes to the second.
    Move(Machine, Machine),
    /// The node is killed, and returns with damaged journals and link buffers.
    Damage(Machine, Damage),
    /// The node is lost and removed, and an empty one joins in its place.
    Replace(Machine),
    /// The wall clock is set by this many minutes, and stays so.
    ClockStep(Machine, i64),
    /// The machine reboots with its wall clock three hours behind, which is corrected at the end.
    BootBehind(Machine),
    /// The path between `a` and `b` is broken. With one way, `true` drops what `a` sends.
    CutLine(Outage, bool),
    /// One machine of `a` does not reach `b`.
    CutFromRemote(Machine, Outage),
    /// The path between `a` and `b` has a long delay and little bandwidth.
    SlowLine,
    /// `b` disables its half of a cluster link.
    DisableHalf,
    /// EMQX refuses the messages of one publisher.
    Busy,
}

/// A fault that comes before the rounds. Since nothing else fails, more is promised while it lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoneFault {
    SlowStorage,
    /// A follower's disk is slow during a burst of changes.
    SlowFollower,
    /// Only with copies, and without a link: the checks of links take only a crash for a failover.
    DistantFollower,
    /// A follower's line drops out several times.
    FlappingFollower,
    /// Only between regions.
    LeaderCutFromRemote,
    /// Only if `a` has an MQTT link, or is a site.
    OwnerCutFromRemote,
}

impl LoneFault {
    pub(super) fn draw(random: &mut SmallRng, plan: &Plan) -> Option<Self> {
        match random.random_range(0..12) {
            0 => Some(Self::SlowStorage),
            1..3 if !plan.regions().is_empty() => Some(Self::LeaderCutFromRemote),
            1..3 if plan.is(LinkKind::Mqtt) || plan.is(LinkKind::OnDemand) => {
                Some(Self::OwnerCutFromRemote)
            }
            3 => Some(Self::SlowFollower),
            4..8 if plan.copies > 1 && plan.link.is_none() => Some(Self::DistantFollower),
            8 => Some(Self::FlappingFollower),
            _ => None,
        }
    }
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

    /// Whether it begins with the end of a node's process.
    pub(crate) fn ends_process(self) -> bool {
        use Fault::{BootBehind, Kill, KillAll, PowerOff, Stop};
        self.loses_data()
            || matches!(self, Kill(_) | KillAll(_) | PowerOff(_) | Stop(_) | BootBehind(_))
    }

    /// Whether it ends the process on `machine`, which is in `a`.
    pub(crate) fn ends(self, machine: Machine) -> bool {
        use Fault::{BootBehind, Damage, Kill, PowerOff, Replace, Stop};
        match self {
            Kill(it) | PowerOff(it) | Stop(it) | BootBehind(it) | Damage(it, _) | Replace(it) => {
                it == machine
            }
            _ => self == Self::KillAll(Cluster::A),
        }
    }

    /// Whether a link's connection can lose a packet. It then hangs until a timeout, which can be longer than
    /// the default `cluster.lost_after`.
    pub(crate) fn may_hang(self) -> bool {
        matches!(self, Self::CutLine(outage, _) | Self::CutFromRemote(_, outage) if outage != Outage::Delayed)
    }

    pub(crate) fn cuts_line(self) -> bool {
        matches!(self, Self::CutLine(..) | Self::CutFromRemote(..))
    }

    /// Whether it breaks a path between the members of a cluster.
    pub(crate) fn cuts_members(self) -> bool {
        matches!(self, Self::Isolate(..) | Self::Cut(..) | Self::PowerOff(_) | Self::Replace(_))
    }

    pub(crate) fn is_of_link(self) -> bool {
        self.cuts_line() || matches!(self, Self::SlowLine | Self::DisableHalf | Self::Busy)
    }

    fn draw(random: &mut SmallRng, nodes: usize) -> Self {
        let node = random.random_range(0..nodes);
        let other = (node + random.random_range(1..nodes)) % nodes;
        let outage = pick(random, &[Outage::Dropped, Outage::Delayed, Outage::DroppedOneWay]);
        match random.random_range(0..17) {
            0..3 => Self::Kill(node),
            3 => Self::KillAll(Cluster::A),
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

    fn draw_of_clock(random: &mut SmallRng, plan: &Plan) -> Self {
        let cluster = pick(random, &[Cluster::A, Cluster::A, Cluster::B]);
        let cluster = if plan.nodes(cluster).is_empty() { Cluster::A } else { cluster };
        let node = random.random_range(plan.nodes(cluster));
        match random.random_ratio(1, 3) {
            true => Self::BootBehind(node),
            false => Self::ClockStep(node, pick(random, &[-10, 10])),
        }
    }

    fn draw_of_link(random: &mut SmallRng, plan: &Plan, kind: LinkKind) -> Self {
        let outage = pick(random, &[Outage::Dropped, Outage::Delayed, Outage::DroppedOneWay]);
        let node = random.random_range(plan.machines(Cluster::B));
        match (random.random_range(0..12), kind) {
            (0 | 1, LinkKind::Cluster | LinkKind::Emqx) => Self::DisableHalf,
            (2 | 3, LinkKind::Emqx) => Self::Busy,
            (2, _) => Self::Kill(node),
            (3, _) => Self::Stop(node),
            (4, _) => Self::KillAll(Cluster::B),
            (5 | 6, _) => Self::SlowLine,
            _ => Self::CutLine(outage, random.random()),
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

impl Round {
    pub(super) fn draw(random: &mut SmallRng, nodes: usize, copies: usize) -> Self {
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

    /// Adds faults of the link and of a clock. The former begin early, so that the faults of the nodes
    /// meet a backlog.
    pub(super) fn add_surroundings(&mut self, random: &mut SmallRng, plan: &Plan) {
        let is_alone = self.faults.iter().any(|it| it.fault.loses_data());
        if let Some(link) = plan.link.filter(|_| random.random_ratio(2, 3)) {
            let (fault, lasts_max) =
                (Fault::draw_of_link(random, plan, link.kind), pick(random, &[3_000, 9_000]));
            let is_silent = link.kind == LinkKind::Emqx && !link.profile.asks_for_bootstrap();
            let least = match fault {
                Fault::DisableHalf => DISABLED_MIN,
                Fault::KillAll(_) if is_silent => RESTART_MIN,
                _ => Duration::ZERO,
            };
            let lasts = up_to(random, lasts_max).max(least);
            self.faults.push(Timed { fault, after: up_to(random, 300), lasts });
        }
        if !is_alone && random.random_ratio(1, 8) {
            let (after, lasts) = (up_to(random, 1_500), up_to(random, 6_000));
            self.faults.push(Timed { fault: Fault::draw_of_clock(random, plan), after, lasts });
        }
        if !is_alone && random.random_ratio(1, 12) {
            let (after, lasts) = (up_to(random, 1_500), up_to(random, 12_000));
            self.faults.push(Timed { fault: Fault::Overload, after, lasts });
        }
    }

    /// Adds faults that leave the members of `a` in touch with each other.
    pub(super) fn add_partial_faults(&mut self, random: &mut SmallRng, plan: &Plan) {
        let node = random.random_range(plan.nodes(Cluster::A));
        let outage = pick(random, &[Outage::Dropped, Outage::Delayed, Outage::DroppedOneWay]);
        let fault = match random.random_range(0..24) {
            _ if self.faults.iter().any(|it| it.fault.loses_data()) => return,
            0 => Fault::SlowStorage,
            1..3 if plan.link.is_some() => Fault::CutFromRemote(node, outage),
            _ => return,
        };
        self.faults.push(Timed { fault, after: up_to(random, 1_500), lasts: up_to(random, 9_000) });
    }
}
