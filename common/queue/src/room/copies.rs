//! Extends the room on disk to the mirrors of a home.
//!
//! A primary tells each mirror what its journal holds. The mirror ranks these backlogs together with all
//! others on its disk, and answers with the size that one backlog may have. That is a size and not a cut,
//! so it does no harm that several nodes ask for it at once, or ask twice.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{
    Backlog, DiskFacts, Ledger, Levels, Outlook, PerTier, Report, Taken, Verdict, Yields, cut_to,
    on_disk,
};

/// Maximum number of backlogs that a primary lists. It leaves out the smallest.
const LISTED_MAX: usize = 4_096;

/// What the journal of a home holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JournalUse {
    pub live_bytes: u64,
    /// The backlogs that have a surplus.
    pub backlogs: Vec<(Taken, Yields)>,
}

/// A mirror's answer to a [`JournalUse`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorLimit {
    /// A larger backlog may not grow.
    pub hold: u64,
    /// The size to which the backlogs must be cut to fit into the mirror's room.
    pub cut: u64,
    /// The same for the configured part of its disk, which other files do not reduce.
    pub cut_for_share: u64,
    /// The bytes by which the backlogs on its disk may still grow, together.
    pub left: u64,
    /// The size of the largest known backlog on that disk, which gives way first.
    pub largest: u64,
    /// Whether the journals must be cleaned eagerly.
    pub is_crowded: bool,
}

impl MirrorLimit {
    /// The limit of a home with these two mirrors. Both can stop a backlog. But if another program fills
    /// one disk, the messages still have two, and the home rather loses that copy (decision 50).
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let cut_for_share = self.cut_for_share.min(other.cut_for_share);
        Self {
            hold: self.hold.min(other.hold),
            cut: self.cut.max(other.cut).min(cut_for_share),
            cut_for_share,
            left: self.left.min(other.left),
            largest: if self.left <= other.left { self.largest } else { other.largest },
            is_crowded: self.is_crowded || other.is_crowded,
        }
    }
}

/// What a node knows from the other nodes of its homes, by home.
#[derive(Debug, Default)]
pub struct Copies {
    /// The backlogs in the journals that this node mirrors.
    mirrored: BTreeMap<u64, Vec<Backlog>>,
    /// The live data of those journals.
    live_bytes: BTreeMap<u64, u64>,
    /// The limits of the homes that it serves.
    limits: BTreeMap<u64, MirrorLimit>,
}

impl Copies {
    /// Replaces the backlogs of a home that this node mirrors.
    pub fn set_mirrored(&mut self, home: u64, backlogs: &[(Taken, Yields)]) {
        let stored = |&(disk, yields): &(Taken, Yields)| Backlog {
            taken: PerTier { disk, ..PerTier::default() },
            yields,
        };
        match backlogs {
            [] => self.mirrored.remove(&home),
            _ => self.mirrored.insert(home, backlogs.iter().map(stored).collect()),
        };
    }

    /// Replaces the size of the live data of a home that this node mirrors.
    pub fn set_live_bytes(&mut self, home: u64, bytes: u64) {
        match bytes {
            0 => self.live_bytes.remove(&home),
            _ => self.live_bytes.insert(home, bytes),
        };
    }

    /// Replaces the limit of a home that this node serves.
    pub fn set_limit(&mut self, home: u64, limit: Option<MirrorLimit>) {
        match limit {
            Some(limit) => self.limits.insert(home, limit),
            None => self.limits.remove(&home),
        };
    }

    pub(super) fn backlogs(&self) -> impl Iterator<Item = &Backlog> + Clone {
        self.mirrored.values().flatten()
    }

    /// Adds the limits of the mirrors to the `verdicts` on a `report`.
    pub(super) fn restrict(&self, report: &Report, verdicts: &mut [Verdict], disk: &mut Outlook) {
        for ((backlog, home), verdict) in report.backlogs.iter().zip(&report.homes).zip(verdicts) {
            let Some(limit) = self.limits.get(home) else { continue };
            verdict.cut.disk = verdict.cut.disk.max(cut_to(limit.cut, on_disk(backlog)));
            if backlog.taken.disk.bytes > limit.hold {
                verdict.is_held = true;
                disk.room = disk.room.min(disk.used);
            }
        }
    }
}

impl Ledger {
    /// What to tell the mirrors of `home`. `live_bytes` reads the size of its journal, which must not be
    /// older than the reports: a mirror would ask again for a cut that it no longer sees in them.
    pub fn journal_use(&self, home: u64, live_bytes: impl FnOnce() -> u64) -> JournalUse {
        let all = self.reports.values().flat_map(|it| it.backlogs.iter().zip(&it.homes));
        let own = all.filter(|(it, of)| **of == home && it.taken.disk.surplus > 0);
        let mut backlogs = Vec::from_iter(own.map(|(it, _)| on_disk(it)));
        backlogs.sort_by_key(|(taken, _)| Reverse(taken.bytes));
        backlogs.truncate(LISTED_MAX);
        let leaving = self.reports.values().map(|it| it.leaving_bytes).sum();
        JournalUse { live_bytes: live_bytes().saturating_sub(leaving), backlogs }
    }

    /// What to answer the primaries of the homes that this node mirrors.
    #[must_use]
    pub fn mirror_limit(&self, disk: DiskFacts) -> MirrorLimit {
        let (outlook, all) = (self.outlook(disk).disk, self.backlogs().map(on_disk));
        // A backlog may have grown since its report, so its former size is no limit.
        let cut = |room| match outlook.used > room {
            true => Levels::new(Outlook { room, ..outlook }, &all).cut,
            false => u64::MAX,
        };
        MirrorLimit {
            hold: Levels::new(outlook, &all).hold,
            cut: cut(outlook.room),
            cut_for_share: cut(disk.bytes_max),
            left: outlook.left(),
            largest: outlook.largest,
            is_crowded: outlook.is_crowded(),
        }
    }

    /// Like [`Self::outlook`], with the room on disk at which one of this node's own backlogs gives way.
    #[must_use]
    pub fn own_outlook(&self, disk: DiskFacts) -> PerTier<Outlook> {
        let mut outlook = self.outlook(disk);
        let own = self.reports.values().flat_map(|it| &it.backlogs);
        if own.map(|it| it.taken.disk.bytes).max().unwrap_or(0) < outlook.disk.largest {
            outlook.disk.room = u64::MAX;
        }
        // A mirror knows an earlier size, and a backlog may have been cut since.
        let largest = self.largest_with_surplus();
        let is_largest = |it: &&MirrorLimit| largest.is_some_and(|own| own >= it.largest / 8 * 7);
        let limits = self.copies.limits.values().filter(is_largest);
        let ends = limits.map(|it| outlook.disk.used.saturating_add(it.left));
        outlook.disk.room = ends.fold(outlook.disk.room, u64::min);
        outlook
    }

    /// Whether the node's largest backlog, of this size, may be the largest on its disk. The ledger does not
    /// know the backlogs below their base size, so it takes each copy of a journal for one of them.
    #[must_use]
    pub fn may_be_largest(&self, bytes: u64) -> bool {
        self.largest_with_surplus().is_some()
            || self.copies.live_bytes.values().all(|it| *it <= bytes)
    }

    /// The size on disk of the node's largest backlog beyond its base size.
    fn largest_with_surplus(&self) -> Option<u64> {
        let own = self.reports.values().flat_map(|it| &it.backlogs).map(|it| it.taken.disk);
        own.filter(|it| it.surplus > 0).map(|it| it.bytes).max()
    }
}

impl Outlook {
    /// Whether backlogs beyond their base size have left no space for lazy cleaning.
    #[must_use]
    pub const fn is_crowded(self) -> bool {
        self.surplus > 0 && self.used > self.room / 2
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Owner, Yields::Oldest};
    use super::*;

    const BASE: u64 = 1_000;

    fn disk(journal_bytes: u64, available_bytes: i64) -> DiskFacts {
        DiskFacts { journal_bytes, available_bytes, bytes_max: 10_000 }
    }

    fn taken(bytes: u64) -> (Taken, Yields) {
        (Taken { bytes, surplus: bytes.saturating_sub(BASE) }, Oldest)
    }

    /// The verdicts of a primary with a large disk, whose backlogs are given with their homes.
    fn settle(ledger: &mut Ledger, backlogs: &[(u64, u64)]) -> Vec<(bool, u64)> {
        let stored = |&(_, bytes): &(u64, u64)| Backlog {
            taken: PerTier { disk: taken(bytes).0, ..PerTier::default() },
            yields: Oldest,
        };
        let report = Report {
            backlogs: backlogs.iter().map(stored).collect(),
            homes: backlogs.iter().map(|it| it.0).collect(),
            ..Report::default()
        };
        let facts = DiskFacts { bytes_max: 1 << 30, ..disk(0, i64::MAX) };
        let (verdicts, _) = ledger.settle((Owner::Worker(0), report), facts);
        verdicts.iter().map(|it| (it.is_held, it.cut.disk)).collect()
    }

    /// The answer of a mirror with a share of 10,000 bytes, that has one backlog for each home.
    fn answer(sizes: &[u64], available_bytes: i64) -> MirrorLimit {
        let mut mirror = Ledger::default();
        for (home, bytes) in (0..).zip(sizes) {
            mirror.copies.set_mirrored(home, &[taken(*bytes)]);
        }
        mirror.mirror_limit(disk(sizes.iter().sum(), available_bytes))
    }

    #[test]
    fn mirror_of_several_homes_cuts_only_the_largest_backlog_and_only_once() {
        let mut primary = Ledger::default();
        let mut verdicts = |limit: MirrorLimit, bytes| {
            primary.copies.set_limit(1, Some(limit));
            settle(&mut primary, &[(1, bytes), (1, 3_000), (2, 9_000)])
        };
        assert_eq!(verdicts(answer(&[6_000, 3_000], i64::MAX), 6_000), [(false, 0); 3]);
        let full = answer(&[6_000, 3_000, 2_000], i64::MAX);
        assert_eq!(verdicts(full, 6_000), [(true, 1_000), (false, 0), (false, 0)]);
        assert_eq!(verdicts(full, 5_000), [(true, 0), (false, 0), (false, 0)]);
    }

    #[test]
    fn other_files_on_one_mirror_stop_a_backlog_but_cut_it_only_on_all() {
        let (free, filled) = (answer(&[6_000], i64::MAX), answer(&[6_000], 3_000));
        let verdict = |limit| {
            let mut primary = Ledger::default();
            primary.copies.set_limit(1, Some(limit));
            settle(&mut primary, &[(1, 6_000)])[0]
        };
        assert_eq!(verdict(free.and(filled)), (true, 0));
        assert_eq!(verdict(filled.and(filled)), (true, 4_000));
        assert_eq!(verdict(free.and(answer(&[6_000, 5_000], i64::MAX))), (true, 1_000));
    }

    #[test]
    fn primary_lists_the_surpluses_of_one_home() {
        let mut primary = Ledger::default();
        settle(&mut primary, &[(1, 500), (1, 3_000), (2, 9_000)]);
        let listed = JournalUse { live_bytes: 3_500, backlogs: vec![taken(3_000)] };
        assert_eq!(primary.journal_use(1, || 3_500), listed);
    }

    #[test]
    fn only_the_node_with_the_largest_backlog_expects_its_end() {
        let (mut node, facts) = (Ledger::default(), disk(8_000, i64::MAX));
        settle(&mut node, &[(1, 3_000)]);
        assert_eq!(node.own_outlook(facts).disk.left(), 2_000);
        node.copies.set_mirrored(2, &[taken(5_000)]);
        assert_eq!(node.own_outlook(facts).disk.room, u64::MAX);
        node.copies.set_limit(1, Some(answer(&[3_000, 3_000, 2_000, 1_500], i64::MAX)));
        assert_eq!(node.own_outlook(facts).disk.left(), 500);
        node.copies.set_limit(1, Some(answer(&[3_000, 6_500], i64::MAX)));
        assert_eq!(node.own_outlook(facts).disk.room, u64::MAX);
    }

    #[test]
    fn small_backlog_expects_no_end_from_the_copy_of_a_larger_one() {
        let (mut node, facts) = (Ledger::default(), disk(1_000, i64::MAX));
        node.copies.set_live_bytes(2, 900);
        assert!(!node.may_be_largest(100) && node.may_be_largest(950));
        node.copies.set_limit(1, Some(answer(&[9_500], i64::MAX)));
        assert_eq!(node.own_outlook(facts).disk.left(), 9_000, "a mirror limits only a surplus");
        node.copies.set_live_bytes(2, 8_000);
        settle(&mut node, &[(1, 1_500)]);
        assert!(node.may_be_largest(1_500), "the copy has listed no surplus");
    }
}
