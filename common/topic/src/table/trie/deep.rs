//! Matches filters with many levels and several `+` by hash sums instead of by text.
//!
//! With 100,000 filters of random `+` and literals, most remain candidates almost to their last
//! level, and each text comparison costs a cache miss and a mispredicted branch per `+` (L6).
//! Instead, each such filter stores a mask of its literal levels and the sum of their keyed hashes.
//! For a topic name, the sums are precomputed per group of eight levels, for all 256 masks. A
//! filter adds up the sums that its mask selects and compares once.
//!
//! The hashes are SipHash with a random key per table, so clients cannot search for collisions. A
//! false match has a probability of 2⁻⁶⁴ per comparison, which at a million comparisons a second is
//! once in half a million years.

use std::hash::{BuildHasher, RandomState};

use crate::algebra::split_word;

const LEVELS_MAX: usize = 128;
/// Filters with fewer levels than this, or fewer `+` than `PLUS_MIN`, are compared as text instead
/// of by hash sums. They cannot make a lookup follow many trie branches, and cause few branch
/// mispredictions.
const LEVELS_MIN: usize = 12;
const PLUS_MIN: u32 = 3;

/// The number of topic levels that share one table of precomputed hash sums. With eight, all tables
/// of a topic name (32 KiB) fit into the L1 cache.
const GROUP: usize = 8;
const GROUPS: usize = LEVELS_MAX / GROUP;

fn words(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let (word, after) = split_word(rest?);
        rest = after;
        Some(word)
    })
}

/// The random key with which one table hashes topic levels.
#[derive(Clone, Default)]
pub(super) struct Keys(RandomState);

impl Keys {
    fn level(&self, at: usize, word: &str) -> u64 {
        self.0.hash_one((at, word))
    }
}

/// A filter with many levels, reduced to a mask of its literal levels and the sum of their hashes.
#[derive(Clone)]
pub(super) struct DeepFilter {
    /// A bit mask of the filter's levels that are not wildcards: bit n of byte m stands for level
    /// 8m + n.
    literals: [u8; GROUPS],
    sum: u64,
    /// Number of levels, not counting a trailing `#`.
    levels: u8,
    open_end: bool,
    /// The index of the filter's entry in the trie.
    pub(super) entry: u32,
}

impl DeepFilter {
    /// Returns `None` if the filter is just as cheap to compare as text, or has too many levels.
    pub(super) fn new(filter: &str, entry: u32, keys: &Keys) -> Option<Self> {
        let (fixed, open_end) = match filter.strip_suffix("/#") {
            Some(fixed) => (fixed, true),
            None => (filter, false),
        };
        let levels = words(fixed).count();
        if !(LEVELS_MIN..=LEVELS_MAX).contains(&levels) {
            return None;
        }
        let (mut literals, mut sum) = ([0_u8; GROUPS], 0_u64);
        for (at, word) in words(fixed).enumerate().filter(|(_, word)| *word != "+") {
            literals[at / GROUP] |= 1 << (at % GROUP);
            sum = sum.wrapping_add(keys.level(at, word));
        }
        let levels = u8::try_from(levels).ok()?;
        let plus = u32::from(levels) - literals.iter().map(|group| group.count_ones()).sum::<u32>();
        (plus >= PLUS_MIN).then_some(Self { literals, sum, levels, open_end, entry })
    }

    /// Reads one field, to pull the struct into the cache; see [`prefetch`](super::prefetch).
    pub(super) fn touch(&self) -> u32 {
        u32::from(self.levels)
    }
}

/// A topic name with precomputed hash sums, for comparison with many `DeepFilter`s.
pub(super) struct DeepName {
    levels: usize,
    groups: [[u64; 1 << GROUP]; GROUPS],
}

impl DeepName {
    pub(super) fn new(name: &str, keys: &Keys) -> Box<Self> {
        let mut this = Box::new(Self { levels: 0, groups: [[0; 1 << GROUP]; GROUPS] });
        for (at, word) in words(name).enumerate() {
            this.levels += 1;
            let Some(group) = this.groups.get_mut(at / GROUP) else { continue };
            let sum = keys.level(at, word);
            let bit = 1 << (at % GROUP);
            for mask in bit..2 * bit {
                group[mask] = group[mask - bit].wrapping_add(sum);
            }
        }
        this
    }

    /// Whether `filter` matches this name (T-2), without the rule for a leading `$`.
    pub(super) fn matches(&self, filter: &DeepFilter) -> bool {
        let levels = usize::from(filter.levels);
        if if filter.open_end { self.levels < levels } else { self.levels != levels } {
            return false;
        }
        let groups = self.groups.iter().zip(filter.literals);
        let groups = groups.take(levels.div_ceil(GROUP));
        let sums = groups.map(|(group, literals)| group[usize::from(literals)]);
        let sum = sums.fold(0_u64, u64::wrapping_add);
        sum == filter.sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::algebra::matches;

    fn agrees(name: &str, filter: &str) -> bool {
        let keys = Keys::default();
        let deep = DeepFilter::new(filter, 0, &keys).expect(filter);
        let answer = DeepName::new(name, &keys).matches(&deep);
        assert_eq!(answer, matches(name, filter), "{name} {filter}");
        answer
    }

    #[test]
    fn hash_sum_matching_agrees_with_text_matching_t2() {
        let name = "a/b/c/d/e/f/g/h/i/j/k/l";
        assert!(agrees(name, "+/b/c/+/e/f/g/+/i/j/k/l"));
        assert!(agrees(name, "+/b/c/+/e/f/g/+/i/j/k/l/#"));
        assert!(agrees(&format!("{name}/m/n"), "+/b/c/+/e/f/g/+/i/j/k/l/#"));
        assert!(!agrees(&format!("{name}/m"), "+/b/c/+/e/f/g/+/i/j/k/l"));
        assert!(!agrees("a/b/c/d/e/f/g/h/i/j/k", "+/b/c/+/e/f/g/+/i/j/k/l/#"));
        assert!(!agrees(name, "+/b/c/+/e/f/g/+/i/j/k/m"));
        assert!(!agrees(name, "+/c/b/+/e/f/g/+/i/j/k/l"), "level order matters");
        assert!(agrees("a//c/d/e/f/g/h/i/j/k/", "+//c/+/e/f/g/+/i/j/k/"));
    }

    #[test]
    fn hash_sum_matching_works_at_every_supported_depth() {
        for levels in LEVELS_MIN..=LEVELS_MAX {
            let name = vec!["a"; levels].join("/");
            let mut words = vec!["a"; levels];
            for plus in [0, levels / 2, levels - 2] {
                words[plus] = "+";
            }
            assert!(agrees(&name, &words.join("/")));
            assert!(agrees(&format!("{name}/x"), &format!("{}/#", words.join("/"))));
            words[levels - 1] = "z";
            assert!(!agrees(&name, &words.join("/")));
        }
        assert!(
            DeepFilter::new(&vec!["+"; LEVELS_MAX + 1].join("/"), 0, &Keys::default()).is_none()
        );
        assert!(agrees(
            &vec!["a"; LEVELS_MAX + 9].join("/"),
            &format!("{}/#", vec!["+"; LEVELS_MAX].join("/"))
        ));
    }

    #[test]
    fn short_or_mostly_literal_filters_are_compared_as_text() {
        let keys = Keys::default();
        assert!(DeepFilter::new("+/+/+/+/#", 0, &keys).is_none());
        assert!(DeepFilter::new("a/b/c/d/e/f/g/h/i/j/+/+/m", 0, &keys).is_none());
    }
}
