//! The part of a buffer without a configured size that is beyond its base size (decision 94).

use spanmq_link_protocol::config::Overflow;
use spanmq_queue::Tier;
use spanmq_queue::room::{Backlog, Outlook, PerTier, Report, Taken, Verdict, Yields};

use super::LinkBuffer;

/// The sizes that such a buffer may always reach, within its share of the node.
pub(crate) const BASE_BYTES: PerTier<u64> = PerTier { disk: 1 << 30, memory: 64 << 20 };

impl LinkBuffer {
    /// The limit on the bytes of a tier: the configured one, or else what the node has room for.
    pub(super) fn size_limit(&self, tier: Tier) -> u64 {
        let (configured, base, ceiling) = match tier {
            Tier::Disk => (&self.config.disk_max_bytes, BASE_BYTES.disk, self.ceiling.disk),
            // QoS 0 and the cache of a buffer on disk do not grow.
            Tier::Memory if self.is_on_disk() => {
                (&self.config.memory_max_bytes, BASE_BYTES.memory, 0)
            }
            Tier::Memory => (&self.config.memory_max_bytes, BASE_BYTES.memory, self.ceiling.memory),
        };
        configured.finite().unwrap_or_else(|| base.max(ceiling))
    }

    /// The buffer as the node's ledger sees it, if each message is `copies` times on the disk.
    pub(crate) fn report(&self, copies: u64) -> Report {
        let taken = |tier, configured: Option<u64>, base, copies| {
            let bytes = self.own_usage(tier).bytes as u64;
            let is_elastic = configured.is_none() && tier == self.tier(true);
            let surplus = if is_elastic { bytes.saturating_sub(base) } else { 0 };
            Taken { bytes: bytes * copies, surplus: surplus * copies }
        };
        let config = &self.config;
        let taken = PerTier {
            disk: taken(Tier::Disk, config.disk_max_bytes.finite(), BASE_BYTES.disk, copies),
            memory: taken(Tier::Memory, config.memory_max_bytes.finite(), BASE_BYTES.memory, 1),
        };
        let yields = match config.overflow {
            Overflow::DropOldest => Yields::Oldest,
            Overflow::DropNewest | Overflow::RejectQos1 => Yields::Never,
        };
        // The journals count the copies.
        let file_bytes = taken.disk.bytes / copies;
        Report { backlogs: vec![Backlog { taken, yields }], file_bytes, ..Report::default() }
    }

    /// Carries out the verdict on its [`Self::report`]. Its ceiling holds until the next one.
    pub(crate) fn follow(&mut self, verdict: Verdict, outlook: PerTier<Outlook>, copies: u64) {
        let tier = self.tier(true);
        let (cut, outlook, copies) = match tier {
            Tier::Disk => (verdict.cut.disk, outlook.disk, copies),
            Tier::Memory => (verdict.cut.memory, outlook.memory, 1),
        };
        let bytes = self.own_usage(tier).bytes as u64;
        let ceiling = match cut {
            // A larger backlog gives way for this one.
            0 if !(verdict.is_held && outlook.left() <= outlook.margin()) => {
                bytes.saturating_add(outlook.left() / copies).max(outlook.largest / copies)
            }
            _ => bytes.saturating_sub(cut.div_ceil(copies)),
        };
        self.ceiling = PerTier { disk: u64::MAX, memory: u64::MAX };
        *(if tier == Tier::Disk { &mut self.ceiling.disk } else { &mut self.ceiling.memory }) =
            ceiling;
        while cut > 0
            && self.own_usage(tier).bytes as u64 > self.size_limit(tier)
            && self.lowest_class(tier).is_some_and(|class| self.evict(class, tier))
        {}
    }

    /// The class that loses a message first: that of the lowest priority, and then the largest.
    fn lowest_class(&self, tier: Tier) -> Option<usize> {
        let classes = self.classes.iter().enumerate().filter(|(_, it)| it.usage(tier).bytes > 0);
        let lowest = classes
            .min_by_key(|(_, it)| (it.tag().priority, std::cmp::Reverse(it.usage(tier).bytes)));
        lowest.map(|(class, _)| class)
    }
}
