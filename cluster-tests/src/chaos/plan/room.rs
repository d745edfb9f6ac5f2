//! The backlogs of the preset `room`, and the sizes that docs/limits.md promises them.

use rand::RngExt as _;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

const MB: u64 = 1 << 20;

/// One of the clients for which messages wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    /// An absent session on `#`, which outgrows the room on disk.
    Forgotten,
    /// A smaller absent session on the same node.
    Absent,
    /// An absent member of a shared group on that node. It gets the queue of another, whose session ends.
    Member,
    /// A clean subscriber that acknowledges nothing, and outgrows the room in memory.
    Stalled,
    /// A smaller one on the same node.
    Slow,
}

impl Holder {
    pub const PERSISTENT: [Self; 2] = [Self::Absent, Self::Forgotten];
    /// The client ID of the member whose session ends.
    pub const ENDING_MEMBER: &str = "room-ending";
    pub const CLEAN: [Self; 2] = [Self::Slow, Self::Stalled];

    /// Its client ID.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Forgotten => "room-forgotten",
            Self::Absent => "room-absent",
            Self::Member => "room-member",
            Self::Stalled => "room-stalled",
            Self::Slow => "room-slow",
        }
    }

    /// The topic that fills its queue. No bystander's filter matches it.
    #[must_use]
    pub fn topic(self) -> String {
        format!("room/{}/data", self.name())
    }

    #[must_use]
    pub fn filter(self) -> String {
        if self == Self::Forgotten { "#".to_owned() } else { self.topic() }
    }

    /// Its filter, as it subscribes to it.
    #[must_use]
    pub fn subscription(self) -> String {
        if self == Self::Member { format!("$share/room/{}", self.topic()) } else { self.filter() }
    }

    /// The size that its queue may always reach.
    #[must_use]
    pub fn base_bytes(self) -> u64 {
        if Self::CLEAN.contains(&self) { 8 * MB } else { 72 * MB }
    }
}

/// Backlogs that outgrow the room of nodes with default limits. They are no fault, so they excuse nothing
/// that happens to other clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// The index of the node of the persistent sessions.
    pub sessions_on: u8,
    /// The same for the clean subscribers.
    pub clean_on: u8,
    pub publisher_on: u8,
    /// The number of messages before the faults, on all topics.
    pub messages: u64,
    /// The number of messages for [`Holder::Absent`]. Half of them follow the faults.
    pub absent: u64,
    pub stalled: u64,
    pub slow: u64,
    /// The number of messages for the group of [`Holder::Member`]. With 0, it has no members.
    #[serde(default)]
    pub group: u64,
}

impl Room {
    /// The size of each node's disk. Its room holds two queues that are beyond their base size.
    pub const DISK_BYTES: u64 = 1_250 * MB;
    /// `limits.backlog_disk_percent`. The default would need three times the messages.
    pub const DISK_PERCENT: u64 = 16;
    /// The room for the queues, of which each node has one copy.
    pub const QUEUES_BYTES: u64 = Self::DISK_BYTES * Self::DISK_PERCENT / 100;
    /// `limits.memory_bytes`.
    pub const MEMORY_BYTES: u64 = 256 * MB;
    pub const MESSAGE_BYTES: u64 = 128 << 10;

    /// With `is_beyond_base`, the smaller backlogs are protected only by not being the largest.
    pub(super) fn draw(random: &mut StdRng, is_beyond_base: bool) -> Self {
        let [sessions_on, clean_on, publisher_on] = [(); 3].map(|()| random.random_range(0..3));
        let mut messages =
            |megabytes| random.random_range::<u64, _>(megabytes) * MB / Self::MESSAGE_BYTES;
        Self {
            sessions_on,
            clean_on,
            publisher_on,
            messages: messages(245..270),
            absent: messages(if is_beyond_base { 76..84 } else { 24..70 }),
            stalled: messages(85..100),
            slow: messages(if is_beyond_base { 10..14 } else { 1..8 }),
            group: messages(8..16),
        }
    }
}
