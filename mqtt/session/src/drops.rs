//! Whether a session took a message, and why not.

/// Messages that did not reach a session, counted by reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Drops([u32; DropReason::ALL.len()]);

impl Drops {
    /// Counts one more.
    pub fn add(&mut self, reason: DropReason) {
        let count = &mut self.0[reason as usize];
        *count = count.saturating_add(1);
    }

    /// How many for this reason.
    #[must_use]
    pub fn get(&self, reason: DropReason) -> u32 {
        self.0[reason as usize]
    }

    /// Whether nothing was dropped.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|count| *count == 0)
    }

    /// All reasons that occurred.
    pub fn iter(&self) -> impl Iterator<Item = (DropReason, u32)> + '_ {
        DropReason::ALL.iter().copied().zip(self.0).filter(|(_, count)| *count > 0)
    }
}

/// What became of a message that a session was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivered {
    /// It waits in memory. Pump the session if it is connected.
    Queued,
    /// Memory is full: only its entry is kept, and the store must hold the message until
    /// [`crate::Session::refill`] asks for it.
    Spilled,
    /// It had the message before the node was restarted; this is the repeat of a QoS 2 PUBLISH
    /// that was never answered.
    Repeat,
    /// The session does not have it; counted.
    Dropped(DropReason),
}

/// Why a message did not reach a session. Every case is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, strum::IntoStaticStr, strum::VariantArray)]
#[repr(u8)]
#[strum(serialize_all = "snake_case")]
pub enum DropReason {
    /// QoS 0 and nobody is connected.
    Offline,
    /// The inbox (or spill) of the session is full.
    QueueFull,
    /// It made room for a newer one: QoS 0 for QoS 1 and 2, any if the oldest is to give way.
    Evicted,
    /// Its expiry interval passed before delivery began [MQTT-3.3.2-5].
    Expired,
    /// Larger than the client's maximum packet size [MQTT-3.1.2-25].
    TooLarge,
    /// It waited in the store, and the store does not have it any more.
    Lost,
    /// The session lives elsewhere by now (newer epoch).
    Moved,
}

impl DropReason {
    /// All reasons, in the order of their counters.
    pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;

    /// Its label in metrics.
    #[must_use]
    pub fn label(self) -> &'static str {
        self.into()
    }
}
