//! Several queues that share one limit, each with a priority: which one gives way when they are full.

use crate::overflow::Overflow;

/// What one class holds of a tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClassUsage {
    /// A higher one is dropped later.
    pub priority: u8,
    /// Bytes that it holds.
    pub bytes: usize,
    /// Bytes that it may hold.
    pub share: usize,
}

/// The answer of [`admit_to_class`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClassAdmission {
    /// There is room.
    Fits,
    /// Remove the oldest message of the class at this position, and ask again.
    EvictFrom(usize),
    /// The message cannot be queued.
    Full,
}

/// Decides on `bytes` more for the class at position `own`, where all classes together may hold `limit`.
///
/// The lowest priority gives way first, and among equals the class that holds most. `overflow` decides
/// between the message and others of its priority. Nothing is evicted for a message that would not fit anyway.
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
    let gives_way = |other: &ClassUsage| {
        other.priority < class.priority
            || (other.priority == class.priority && overflow == Overflow::DropOldest)
    };
    let kept: usize = classes.clone().filter(|it| !gives_way(it)).map(|it| it.bytes).sum();
    if bytes > class.share || kept + bytes > limit || (is_over_share && !gives_way(&class)) {
        return ClassAdmission::Full;
    }
    if is_over_share {
        return ClassAdmission::EvictFrom(own);
    }
    classes
        .enumerate()
        .filter(|(_, it)| it.bytes > 0 && gives_way(it))
        .min_by_key(|(_, it)| (it.priority, std::cmp::Reverse(it.bytes)))
        .map_or(ClassAdmission::Full, |(position, _)| ClassAdmission::EvictFrom(position))
}

#[cfg(test)]
mod tests {
    use super::ClassAdmission::{EvictFrom, Fits, Full};
    use super::Overflow::{DropOldest, Refuse};
    use super::*;

    /// Classes as (priority, bytes, share), under a limit of 100.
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
    fn the_lowest_priority_gives_way_first_and_among_equals_the_largest() {
        let full = [(9, 10, 100), (5, 50, 100), (1, 10, 100), (1, 30, 100)];
        for overflow in [DropOldest, Refuse] {
            assert_eq!(admit(&full, 0, 5, overflow), EvictFrom(3));
        }
        assert_eq!(admit(&full, 2, 5, DropOldest), EvictFrom(3));
        assert_eq!(admit(&full, 2, 5, Refuse), Full);
    }

    #[test]
    fn a_higher_priority_never_gives_way() {
        assert_eq!(admit(&[(9, 100, 100), (1, 0, 100)], 1, 1, DropOldest), Full);
        assert_eq!(admit(&[(9, 90, 100), (1, 10, 100)], 1, 11, DropOldest), Full);
    }

    #[test]
    fn a_class_at_its_share_pays_for_itself() {
        let classes = [(9, 20, 20), (1, 30, 100)];
        assert_eq!(admit(&classes, 0, 1, DropOldest), EvictFrom(0));
        assert_eq!(admit(&classes, 0, 1, Refuse), Full);
        assert_eq!(admit(&classes, 0, 21, DropOldest), Full);
        assert_eq!(admit(&classes, 1, 50, Refuse), Fits);
    }
}
