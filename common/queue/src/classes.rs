//! Eviction among traffic classes: queues with different priorities that share one size limit.

use crate::overflow::Overflow;

/// The usage and limit of one traffic class in one tier (memory or disk).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClassUsage {
    /// Classes with a higher priority are evicted later.
    pub priority: u8,
    /// Bytes queued in this class.
    pub bytes: usize,
    /// Maximum bytes for this class.
    pub share: usize,
}

/// The result of [`admit_to_class`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClassAdmission {
    /// The message fits without eviction.
    Fits,
    /// Remove the oldest message of the class at this index, then check again.
    EvictFrom(usize),
    /// The message cannot be queued.
    Full,
}

/// Decides whether `bytes` more fit into the class at index `own`; `limit` bounds all classes
/// together.
///
/// The lowest priority is evicted first, and among equal priorities the largest class. `overflow`
/// decides whether the new message may evict others of its own priority. Nothing is evicted for a
/// message that would not fit anyway.
pub fn admit_to_class(
    classes: impl Iterator<Item = ClassUsage> + Clone,
    own: usize,
    bytes: usize,
    limit: usize,
    overflow: Overflow,
) -> ClassAdmission {
    let Some(class) = classes.clone().nth(own) else { return ClassAdmission::Full };
    let is_over_share = class.bytes + bytes > class.share;
    if !is_over_share && classes.clone().map(|it| it.bytes).sum::<usize>() + bytes <= limit {
        return ClassAdmission::Fits;
    }
    let is_evictable = |other: &ClassUsage| {
        other.priority < class.priority
            || (other.priority == class.priority && overflow == Overflow::DropOldest)
    };
    let kept: usize = classes.clone().filter(|it| !is_evictable(it)).map(|it| it.bytes).sum();
    if bytes > class.share || kept + bytes > limit || (is_over_share && !is_evictable(&class)) {
        return ClassAdmission::Full;
    }
    if is_over_share {
        return ClassAdmission::EvictFrom(own);
    }
    classes
        .enumerate()
        .filter(|(_, it)| it.bytes > 0 && is_evictable(it))
        .min_by_key(|(_, it)| (it.priority, std::cmp::Reverse(it.bytes)))
        .map_or(ClassAdmission::Full, |(position, _)| ClassAdmission::EvictFrom(position))
}

#[cfg(test)]
mod tests {
    use super::ClassAdmission::{EvictFrom, Fits, Full};
    use super::Overflow::{DropOldest, Refuse};
    use super::*;

    /// Calls `admit_to_class` with classes given as (priority, bytes, share) and a limit of 100.
    fn admit(
        classes: &[(u8, usize, usize)],
        own: usize,
        bytes: usize,
        overflow: Overflow,
    ) -> ClassAdmission {
        let usage = |&(priority, bytes, share): &_| ClassUsage { priority, bytes, share };
        admit_to_class(classes.iter().map(usage), own, bytes, 100, overflow)
    }

    #[test]
    fn largest_class_of_the_lowest_priority_is_evicted_first() {
        let full = [(9, 10, 100), (5, 50, 100), (1, 10, 100), (1, 30, 100)];
        for overflow in [DropOldest, Refuse] {
            assert_eq!(admit(&full, 0, 5, overflow), EvictFrom(3));
        }
        assert_eq!(admit(&full, 2, 5, DropOldest), EvictFrom(3));
        assert_eq!(admit(&full, 2, 5, Refuse), Full);
    }

    #[test]
    fn new_message_never_evicts_messages_of_a_higher_priority_class() {
        assert_eq!(admit(&[(9, 100, 100), (1, 0, 100)], 1, 1, DropOldest), Full);
        assert_eq!(admit(&[(9, 90, 100), (1, 10, 100)], 1, 11, DropOldest), Full);
    }

    #[test]
    fn class_at_its_limit_evicts_only_its_own_messages() {
        let classes = [(9, 20, 20), (1, 30, 100)];
        assert_eq!(admit(&classes, 0, 1, DropOldest), EvictFrom(0));
        assert_eq!(admit(&classes, 0, 1, Refuse), Full);
        assert_eq!(admit(&classes, 0, 21, DropOldest), Full);
        assert_eq!(admit(&classes, 1, 50, Refuse), Fits);
    }
}
