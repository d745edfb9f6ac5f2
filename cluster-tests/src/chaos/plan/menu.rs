//! The nemesis menu (docs/dev/chaos.md) as data.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How the name of [`Fault::Bandwidth`] begins in a history.
pub const BANDWIDTH: &str = "N6 link limited to";

/// Which node a fault is aimed at; decided when it begins, because leaders move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// Who leads at that moment.
    Leader,
    /// Somebody else; the number picks one.
    Follower(u8),
}

/// Whom a partition cuts off (N1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shape {
    /// The leader sees nobody.
    LeaderAlone,
    /// A follower sees nobody.
    FollowerAlone,
    /// Leader and one follower do not see each other, the third one sees both.
    Bridge,
    /// Nobody sees anybody.
    All,
}

/// Which half of a conversation is lost (N2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lost {
    /// What the target dials out and sends.
    Requests,
    /// What comes back to it.
    Replies,
}

/// What befalls a link (N16).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkFault {
    /// The remote's listener is silent.
    Silent,
    /// Connections to the remote are reset.
    Reset,
    /// The remote is killed and started again.
    RemoteRestarts,
    /// The link is paused and resumed over REST.
    Paused,
    /// Its configuration is changed, and changed back. Nothing may be lost.
    Edited,
    /// It is disabled and enabled. What is published meanwhile does not cross.
    Disabled,
    /// It is deleted and created anew; as above.
    Recreated,
}

/// What befalls a disk (N11).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFault {
    /// No room: nothing is written.
    Full,
    /// No room after the first half of a write.
    Short,
    /// Each write and each sync takes its time.
    Slow,
}

/// One entry of the nemesis menu.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Fault {
    /// N1: nodes do not hear each other; connections stay open.
    Partition { shape: Shape },
    /// N2: one direction only.
    Asymmetric { target: Target, lost: Lost },
    /// N2: what the clients of the target send arrives, and no answer comes back.
    Unanswered { target: Target },
    /// N3: to nodes and clients alike the target is silent, without FIN or RST.
    HalfOpen { target: Target },
    /// N4: every connection of the target is reset, again and again.
    Reset { target: Target },
    /// N5: the target is cut off and back every `period_ms`.
    Flapping { target: Target, period_ms: u64 },
    /// N6: latency, and bytes in small pieces.
    Slow { target: Target, delay_ms: u64, slice_bytes: usize },
    /// N6: the links are limited in each direction, and a large message fills the line.
    Bandwidth { bytes_per_s: u32 },
    /// N7: so many packets in a hundred to and from the target are lost. Needs `--netns`.
    Loss { target: Target, percent: u8 },
    /// N8: kill -9; `torn` damages what was written last.
    Kill { target: Target, torn: bool },
    /// N8: the majority, the leader among them.
    KillMajority,
    /// N8: everybody at once.
    KillAll,
    /// N9: SIGSTOP, then SIGCONT.
    Pause { target: Target },
    /// N9: the target takes part in everything and applies what is committed late.
    Lag { target: Target },
    /// N10: the wall clock of the target jumps by so many seconds, and back.
    Clock { target: Target, jump_s: i64 },
    /// N11: writes of the target fail, or come late.
    Disk { target: Target, what: DiskFault },
    /// N12: power loss: all nodes die, and what was not synced is gone.
    PowerLoss,
    /// N13: a follower's Raft log is damaged while it is down; it must say so, not start.
    Damage { follower: u8 },
    /// N14: a fourth member joins, and is removed.
    Guest,
    /// N14: leadership is handed over.
    Transfer,
    /// N15: snapshot on all nodes, log purged, while a follower is down.
    Snapshot { down: u8 },
    /// N16.
    Link { what: LinkFault },
    /// N17: so many connects at once, each client id on two nodes.
    Storm { clients: u32 },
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
            Self::Clock { target, jump_s } => write!(f, "N10 clock of {target:?} {jump_s:+} s"),
            Self::Disk { target, what } => write!(f, "N11 disk of {target:?} {what:?}"),
            Self::PowerLoss => write!(f, "N12 power loss"),
            Self::Damage { .. } => write!(f, "N13 damaged Raft log"),
            Self::Guest => write!(f, "N14 a member joins and leaves"),
            Self::Transfer => write!(f, "N14 leadership is handed over"),
            Self::Snapshot { .. } => write!(f, "N15 snapshot and purge while one is down"),
            Self::Link { what } => write!(f, "N16 link {what:?}"),
            Self::Storm { clients } => write!(f, "N17 storm of {clients}"),
        }
    }
}
