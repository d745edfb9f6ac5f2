//! The faults that a chaos run can inject (docs/dev/chaos.md).

use std::fmt;

use serde::{Deserialize, Serialize};

/// The prefix of the name under which a [`Fault::Bandwidth`] is recorded in a run's history.
pub const BANDWIDTH: &str = "N6 link limited to";

/// The node that a fault targets. It is resolved when the fault begins, because the leader can
/// change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// The leader at the time the fault begins.
    Leader,
    /// A follower, selected by this number modulo the number of followers.
    Follower(u8),
    /// The node with this index, modulo the number of nodes.
    Node(u8),
    /// The node that holds the connection of the MQTT link or site. Only stored plans use it.
    LinkOwner,
}

/// The topology of a network partition (N1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shape {
    /// The leader is isolated from all other nodes.
    LeaderAlone,
    /// One follower is isolated from all other nodes.
    FollowerAlone,
    /// The leader and one follower cannot reach each other, but the third node reaches both.
    Bridge,
    /// Every node is isolated from all others.
    All,
}

/// The direction of traffic that an asymmetric fault blocks (N2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lost {
    /// Data that the target sends on the connections it opens to its peers.
    Requests,
    /// Data that the target receives on the connections it opens to its peers.
    Replies,
}

/// A fault of the link between the clusters (N16).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkFault {
    /// Traffic to and from the remote stalls, while the connections stay open.
    Silent,
    /// Connections to the remote are reset.
    Reset,
    /// A node of the remote cluster is killed and restarted.
    RemoteRestarts,
    /// The link is paused and resumed over REST.
    Paused,
    /// The link's configuration is changed and then restored. No message may be lost.
    Edited,
    /// The link is disabled and re-enabled. Its cluster does not forward the messages published in
    /// between. The other half of a cluster link must keep its own.
    Disabled,
    /// Like `Disabled`, for the half of a cluster link that is in cluster `b`.
    RemoteDisabled,
    /// The link is deleted and recreated. Messages published in between are not forwarded.
    Recreated,
}

/// How the remotes of cluster `a` misbehave (N20): cluster `b`, the HTTP receiver and Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RemoteFault {
    /// Every answer is delayed.
    Slow,
    /// They stall, or answer with errors that call for a retry.
    Busy,
    /// They refuse the messages of one publisher.
    RefusesOne,
    /// They refuse every message, as after a wrong change of their settings.
    RefusesAll,
}

/// A disk fault (N11).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFault {
    /// The disk is full: every write fails.
    Full,
    /// The disk fills up halfway through a write.
    Short,
    /// Every write and every sync is delayed.
    Slow,
}

/// How the fourth node leaves the cluster (N14).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Departure {
    /// By `cluster leave`, which drains it first. Only this keeps sessions without copies.
    Leaves,
    /// It is removed while it serves its homes.
    Removed,
    /// It is killed, and then removed.
    Killed,
}

/// A fault that a chaos run can inject. The N numbers refer to docs/dev/chaos.md.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Fault {
    /// N1: traffic between nodes is blocked, while the connections stay open.
    Partition { shape: Shape },
    /// N2: traffic from the target to its peers, or their replies, is blocked.
    Asymmetric { target: Target, lost: Lost },
    /// N2: packets from the target's MQTT clients arrive, but the replies are blocked.
    Unanswered { target: Target },
    /// N3: all of the target's peer and client connections stall, without FIN or RST.
    HalfOpen { target: Target },
    /// N4: the target's peer and client connections are reset repeatedly.
    Reset { target: Target },
    /// N5: the target is partitioned and reconnected once every `period_ms`.
    Flapping { target: Target, period_ms: u64 },
    /// N6: the target's peer traffic is delayed and fragmented into small pieces.
    Slow { target: Target, delay_ms: u64, slice_bytes: usize },
    /// N6: the bandwidth between the linked clusters is limited in each direction, and a large
    /// message saturates it.
    Bandwidth { bytes_per_s: u32 },
    /// N7: `percent` % of the packets to and from the target are dropped. Needs `--netns`.
    Loss { target: Target, percent: u8 },
    /// N8: kill -9 of the target. `torn` also leaves a partial record at the end of its journal.
    Kill { target: Target, torn: bool },
    /// N8: kill -9 of a majority of the nodes, including the leader.
    KillMajority,
    /// N8: kill -9 of all nodes at once.
    KillAll,
    /// N9: the target's process is frozen with SIGSTOP, and later resumed with SIGCONT.
    Pause { target: Target },
    /// N9: the target replicates and votes normally, but applies committed entries late.
    Lag { target: Target },
    /// N10: the target's wall clock jumps by `jump_s` seconds, and later back.
    Clock { target: Target, jump_s: i64 },
    /// N10: the target's machine boots with a clock that is `behind_s` seconds behind. The clock is
    /// corrected while messages wait for the links.
    WrongBoot { target: Target, behind_s: u32 },
    /// N11: the target's disk writes fail or are delayed.
    Disk { target: Target, what: DiskFault },
    /// N12: power loss. All nodes are killed, and unsynced data is discarded.
    PowerLoss,
    /// N13: a stopped follower's Raft log is corrupted. The node must report it and refuse to
    /// start.
    Damage { follower: u8 },
    /// N14: a fourth node joins the cluster, and is then removed again.
    Guest,
    /// N14: a fourth node joins, and must be given a home. It stays until the next `Shrink`.
    Grow,
    /// N14: the node that `Grow` added leaves the cluster while it serves homes.
    Shrink { how: Departure },
    /// N14: Raft leadership is transferred to another node.
    Transfer,
    /// N15: while a follower is down, the other nodes take a snapshot and purge their logs.
    Snapshot { down: u8 },
    /// N16: a fault of the link between the clusters.
    Link { what: LinkFault },
    /// N17: a storm of `clients` connects, in which each client ID connects to two nodes.
    Storm { clients: u32 },
    /// N18: the target is killed and its data is deleted. It does not return.
    LostDisk { target: Target },
    /// N19: the target is stopped with SIGTERM, and started again.
    Restart { target: Target },
    /// N20: the remotes are reachable, but misbehave.
    Remote { what: RemoteFault },
    /// N20: all remotes are down. `during` happens halfway through.
    Outage { during: Option<Box<Fault>> },
    /// N21: consumers are away while their queues grow, up to the nodes' limits. They return after
    /// `during`.
    Backlog { during: Option<Box<Fault>> },
    /// N21: the link is cut, `sender` buffers messages of every traffic class, and `during`
    /// happens. Then the link returns on a slow line, and `after` happens while the backlog drains.
    ClassBacklog { sender: Target, during: Option<Box<Fault>>, after: Option<Box<Fault>> },
    /// N22: half of the devices close their sockets without DISCONNECT. Some do not return.
    DeviceCrash,
    /// N23: a rule for one connected client is added over REST, and removed again.
    Rules,
    /// N23: the target reloads its configuration with another listener, and then without it.
    Reload { target: Target },
    /// N23: the hub adds a topic to those of its site, and withdraws it again.
    SiteEdit,
    /// N24: the target runs for `percent` % of the time. Without a target all nodes do, and get a storm
    /// of connects.
    CpuLimit { target: Option<Target>, percent: u8 },
    /// N24: each sync of the target, or else of all nodes, takes `ms`.
    SlowSyncs { target: Option<Target>, ms: u64 },
    /// N24: the target can dial its peers, but their connections to it are reset or get no answer.
    Undialable { target: Target, is_silent: bool },
    /// N25: look-ups of host names fail or hang, and the target's peer connections are reset once.
    Dns { target: Target, is_silent: bool },
}

/// The name of an enum variant in `plan.json`.
pub(in crate::chaos) fn label(variant: &impl Serialize) -> String {
    let value = serde_json::to_value(variant).unwrap_or_default();
    let parts = [&value, &value["kind"], &value["what"]].map(serde_json::Value::as_str);
    parts.into_iter().flatten().collect::<Vec<_>>().join("-")
}

impl Fault {
    /// The name of this kind of fault, such as `kill` or `link-reset`.
    #[must_use]
    pub fn label(&self) -> String {
        label(self)
    }

    /// The faults that happen inside this one.
    pub fn inner(&self) -> impl Iterator<Item = &Self> {
        let slots = match self {
            Self::Outage { during } | Self::Backlog { during } => [during.as_deref(), None],
            Self::ClassBacklog { during, after, .. } => [during.as_deref(), after.as_deref()],
            _ => [None, None],
        };
        slots.into_iter().flatten()
    }

    pub(super) fn retain_inner(&mut self, keep: impl Fn(&Self) -> bool) {
        let slots = match self {
            Self::Outage { during } | Self::Backlog { during } => vec![during],
            Self::ClassBacklog { during, after, .. } => vec![during, after],
            _ => Vec::new(),
        };
        for slot in slots {
            slot.take_if(|fault| !keep(fault));
        }
    }

    /// Whether no other step may overlap this one. Such a fault names those that happen inside it.
    #[must_use]
    pub fn runs_alone(&self) -> bool {
        use {Fault::*, LinkFault::*, RemoteFault::*};
        self.degrades()
            || matches!(
                self,
                Dns { .. }
                    | Outage { .. }
                    | Backlog { .. }
                    | ClassBacklog { .. }
                    | LostDisk { .. }
                    | Remote { what: RefusesOne | RefusesAll }
                    | WrongBoot { .. }
                    | Link { what: Disabled | RemoteDisabled | Recreated }
            )
    }

    /// Whether it makes nodes slow or half reachable for long enough to step aside.
    #[must_use]
    pub fn degrades(&self) -> bool {
        matches!(self, Self::CpuLimit { .. } | Self::SlowSyncs { .. } | Self::Undialable { .. })
    }

    /// Whether a node of cluster `a` is killed.
    #[must_use]
    pub fn kills(&self) -> bool {
        use Fault::*;
        matches!(self, Kill { .. } | KillMajority | KillAll | PowerLoss | WrongBoot { .. })
            || matches!(self, Damage { .. } | Snapshot { .. } | LostDisk { .. })
    }

    /// Whether a node of cluster `a` ends, stalls or reaches a limit.
    #[must_use]
    pub fn stops_nodes(&self) -> bool {
        use Fault::*;
        self.kills()
            || self.degrades()
            || matches!(
                self,
                Restart { .. } | Pause { .. } | Lag { .. } | Disk { .. } | Backlog { .. }
            )
    }

    /// Whether it disturbs the connections between clients and a node.
    #[must_use]
    pub fn cuts_clients(&self) -> bool {
        use Fault::*;
        matches!(self, Unanswered { .. } | HalfOpen { .. } | Reset { .. } | Loss { .. })
    }

    /// Whether it disturbs only the connections between nodes.
    #[must_use]
    pub fn cuts_peers(&self) -> bool {
        use Fault::*;
        matches!(
            self,
            Partition { .. } | Asymmetric { .. } | Flapping { .. } | Slow { .. } | Dns { .. }
        )
    }

    /// Whether a node joins or is removed.
    #[must_use]
    pub fn changes_members(&self) -> bool {
        self.resizes() || *self == Self::Guest
    }

    /// Whether it needs the fail points or `/debug` routes of a testing build.
    #[must_use]
    pub fn needs_testing_build(&self) -> bool {
        use Fault::*;
        matches!(
            self,
            Disk { .. } | Lag { .. } | Snapshot { .. } | PowerLoss | SlowSyncs { .. } | Dns { .. }
        ) || self.sets_clock()
    }

    /// Whether it needs libfaketime.
    #[must_use]
    pub fn sets_clock(&self) -> bool {
        matches!(self, Self::Clock { .. } | Self::WrongBoot { .. })
    }

    /// Whether the cluster has another size after this fault.
    #[must_use]
    pub fn resizes(&self) -> bool {
        matches!(self, Self::Grow | Self::Shrink { .. })
    }

    /// Whether an overlapping fault can leave this one without effect, by stopping its node or its
    /// traffic. For the other faults, a missing effect may mean that a node did not recover.
    #[must_use]
    pub fn can_be_masked(&self) -> bool {
        matches!(
            self,
            Self::Partition { .. }
                | Self::Asymmetric { .. }
                | Self::Unanswered { .. }
                | Self::HalfOpen { .. }
                | Self::Reset { .. }
                | Self::Flapping { .. }
                | Self::Slow { .. }
                | Self::Clock { .. }
                | Self::Disk { .. }
                | Self::Storm { .. }
                | Self::DeviceCrash
                | Self::Remote { .. }
                | Self::Link { what: LinkFault::Silent | LinkFault::Reset }
        )
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Partition { shape } => write!(f, "N1 partition {shape:?}"),
            Self::Asymmetric { target, lost } => write!(f, "N2 {lost:?} lost at {target:?}"),
            Self::Unanswered { target } => write!(f, "N2 clients of {target:?} unanswered"),
            Self::HalfOpen { target } => write!(f, "N3 half-open {target:?}"),
            Self::Reset { target } => write!(f, "N4 resets at {target:?}"),
            Self::Flapping { target, period_ms } => {
                write!(f, "N5 {target:?} flaps, {period_ms} ms")
            }
            Self::Slow { target, delay_ms, slice_bytes } => {
                write!(f, "N6 {target:?} slow, {delay_ms} ms, {slice_bytes} B")
            }
            Self::Bandwidth { bytes_per_s } => write!(f, "{BANDWIDTH} {bytes_per_s} B/s"),
            Self::Loss { target, percent } => write!(f, "N7 {percent} % loss at {target:?}"),
            Self::Kill { target, torn } => {
                write!(f, "N8 kill {target:?}{}", if *torn { ", torn tail" } else { "" })
            }
            Self::KillMajority => write!(f, "N8 kill majority"),
            Self::KillAll => write!(f, "N8 kill all"),
            Self::Pause { target } => write!(f, "N9 pause {target:?}"),
            Self::Lag { target } => write!(f, "N9 {target:?} applies late"),
            Self::WrongBoot { target, behind_s } => {
                write!(f, "N10 boot of {target:?} {behind_s} s behind")
            }
            Self::Clock { target, jump_s } => write!(f, "N10 clock of {target:?} {jump_s:+} s"),
            Self::Disk { target, what } => write!(f, "N11 disk of {target:?} {what:?}"),
            Self::PowerLoss => write!(f, "N12 power loss"),
            Self::Damage { .. } => write!(f, "N13 damaged Raft log"),
            Self::Guest => write!(f, "N14 a member joins and leaves"),
            Self::Grow => write!(f, "N14 growth"),
            Self::Shrink { how } => write!(f, "N14 shrinkage, {how:?}"),
            Self::Transfer => write!(f, "N14 leadership is handed over"),
            Self::Snapshot { .. } => write!(f, "N15 snapshot and purge while one is down"),
            Self::Link { what } => write!(f, "N16 link {what:?}"),
            Self::Storm { clients } => write!(f, "N17 storm of {clients}"),
            Self::LostDisk { target } => write!(f, "N18 {target:?} lost with its disk"),
            Self::Restart { target } => write!(f, "N19 restart {target:?}"),
            Self::Remote { what } => write!(f, "N20 remotes {what:?}"),
            Self::Outage { .. } => write!(f, "N20 remotes down"),
            Self::Backlog { .. } => write!(f, "N21 backlog for absent consumers"),
            Self::ClassBacklog { sender, .. } => write!(f, "N21 backlog of classes at {sender:?}"),
            Self::DeviceCrash => write!(f, "N22 devices crash"),
            Self::Rules => write!(f, "N23 a client's rules change"),
            Self::Reload { target } => write!(f, "N23 {target:?} reloads"),
            Self::SiteEdit => write!(f, "N23 the hub edits its site"),
            Self::CpuLimit { target, percent } => {
                write!(f, "N24 {percent} % of the CPU for {}", one_or_all(*target))
            }
            Self::SlowSyncs { target, ms } => {
                write!(f, "N24 syncs of {ms} ms at {}", one_or_all(*target))
            }
            Self::Undialable { target, .. } => write!(f, "N24 nobody can dial {target:?}"),
            Self::Dns { target, .. } => write!(f, "N25 DNS fails, and {target:?} reconnects"),
        }
    }
}

fn one_or_all(target: Option<Target>) -> String {
    target.map_or_else(|| "all".to_owned(), |it| format!("{it:?}"))
}
