//! The guarantees that chaos runs and simulations check, and the violations that checkers report.

use serde::Serialize;
use strum::EnumIter;

/// The guarantees that the suite checks (docs/dev/chaos.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum Promise {
    /// An acknowledged QoS 1 or 2 message reaches every persistent session that was subscribed.
    P1,
    /// A QoS 2 message reaches each session exactly once.
    P2,
    /// Messages arrive in publish order, not counting duplicates.
    P3,
    /// All nodes have the same retained values, and none of them is outdated.
    P4,
    /// Route tables equal the live subscriptions.
    P5,
    /// Link configuration is linearizable.
    P6,
    /// A link delivers every acknowledged message, in order.
    P7,
    /// A message crosses at most one link, and never returns to its origin.
    P8,
    /// Raft: one leader per term, equal state at equal log index, and no committed entry is lost.
    P9,
    /// A cluster never splits, and two clusters never merge.
    P10,
    /// A node with a full disk refuses writes and corrupts nothing.
    P11,
    /// The clusters recover within fixed time limits after the faults end.
    P12,
    /// Publishes are acknowledged promptly, except around faults.
    P13,
    /// No node panics, leaks resources or floods its log.
    Health,
    /// Each device's retained status and values are true wherever they are stored or were received.
    State,
    /// Every disconnect and every will has a cause in the plan, and pings are answered.
    Calm,
    /// When the faults end, every backlog drains without an operator.
    Recovery,
    /// Disk, memory, threads, homes and the bytes on a capped line stay within their limits.
    Bounds,
    /// Messages that are given up are counted, and a status that is shown is true.
    Honesty,
    /// Only the largest backlog loses, only when its node has no room, and nobody else notices.
    Room,
}

/// How a guarantee was violated. Shrinking tells failures apart by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Symptom {
    /// The guarantee can only be violated in one way, or its checker does not distinguish.
    Other,
    Lost,
    Duplicate,
    Reordered,
    /// A traffic class lost or reordered more than its options allow.
    Classes,
    /// A new message of a class with `live_first` waited for the backlog.
    LiveFirst,
    /// An older value, or none, stands in place of the newest.
    StaleValue,
    /// A will stands in place of the status of a connected device.
    StaleWill,
    /// As `StaleValue`, but only in the linked cluster.
    RemoteStaleValue,
    /// As `StaleWill`, but only in the linked cluster.
    RemoteStaleWill,
    /// A device that is gone still counts as online.
    MissingWill,
    Disconnected,
    /// A client cannot connect through a healthy node, because another one is slow.
    LockedOut,
    FalseWill,
    UnansweredPing,
    ErrorFlood,
    Memory,
    Threads,
    Homes,
    DataFolder,
    LinkFiles,
    Cap,
    UncountedLoss,
    FalseReady,
    FalseRunning,
    FalseComplete,
    /// A backlog lost messages while its node had room.
    EarlyLoss,
    NotLargest,
    BelowBase,
    /// A queue lost a message, and kept an older one.
    Gap,
    /// A clean subscriber lost messages without being told.
    SilentGap,
    NoAlarm,
    Refused,
    RoomNeverEnded,
}

/// A behaviour that docs/guarantees.md lists under "What is not promised". Nothing else excuses a
/// violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, EnumIter)]
#[serde(rename_all = "kebab-case")]
pub enum Exemption {
    DuplicateWithoutCopies,
    LateQueueAfterAdoption,
    Qos1AfterCrash,
    Qos1Resent,
    FullQueue,
    DroppedReturns,
    LinkAtLeastOnce,
    LinkQos0Order,
    RefusedOvertaken,
    LinkDisabled,
    WillOnFullDisk,
    EnabledBeforeCheck,
    NewestValueAgain,
    StalledBacklog,
    StopBeforeCorrection,
    StopBeforeRepeat,
}

impl Exemption {
    /// The words with which the guarantees state this exemption.
    #[must_use]
    pub fn line(self) -> &'static str {
        match self {
            Self::DuplicateWithoutCopies => {
                "can get QoS 2 duplicates around an adoption or a restart"
            }
            Self::LateQueueAfterAdoption => {
                "After an adoption, their earlier queues arrive behind newer messages"
            }
            Self::Qos1AfterCrash => "QoS 1 messages can be duplicated after a crash",
            Self::Qos1Resent => {
                "A QoS 1 message that is unconfirmed when a home moves or a disk fails is sent again"
            }
            Self::FullQueue => "A full queue or link buffer drops messages",
            Self::DroppedReturns => {
                "can still arrive after a crash or a failover, behind newer ones"
            }
            Self::LinkAtLeastOnce => {
                "Messages in flight can be duplicated when a connection breaks"
            }
            Self::LinkQos0Order => {
                "QoS 0 can be reordered when a connection moves to another remote node"
            }
            Self::RefusedOvertaken => "Messages in flight can overtake one that the remote refuses",
            Self::LinkDisabled => {
                "A disabled link takes no new messages, and deleting a link drops its buffer"
            }
            Self::EnabledBeforeCheck => "If it enables the half again before the next check",
            Self::WillOnFullDisk => "They are lost if it stops before that succeeds",
            Self::StalledBacklog => "If it stands still for `cluster.lost_after`",
            Self::StopBeforeCorrection => "If a subscriber's node fails within half a second",
            Self::StopBeforeRepeat => "If a node stops between sending an older value over a link",
            Self::NewestValueAgain => {
                "A subscriber that gets an older value late gets the newest one twice"
            }
        }
    }
}

/// A violated guarantee, with its time in the history and a description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    pub promise: Promise,
    pub symptom: Symptom,
    pub at_us: u64,
    pub text: String,
    /// Set if the guarantees allow what happened.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exemption: Option<Exemption>,
}

impl Violation {
    #[must_use]
    pub fn new(promise: Promise, at_us: u64, text: impl Into<String>) -> Self {
        let (symptom, text) = (Symptom::Other, text.into());
        Self { promise, symptom, at_us, text, exemption: None }
    }

    #[must_use]
    pub fn symptom(self, symptom: Symptom) -> Self {
        Self { symptom, ..self }
    }

    #[must_use]
    pub fn exempt(self, exemption: Option<Exemption>) -> Self {
        Self { exemption, ..self }
    }
}

#[cfg(test)]
mod tests {
    use strum::IntoEnumIterator as _;

    use super::*;

    #[test]
    fn every_exemption_quotes_a_line_of_what_is_not_promised() {
        let page = include_str!("../../../docs/guarantees.md");
        let (_, section) = page.split_once("## What is not promised").expect("it has the section");
        for exemption in Exemption::iter() {
            assert!(section.contains(exemption.line()), "{exemption:?}");
        }
    }
}
