//! The reader's side: chooses the ranges to ask about, and collects the differences.

use std::collections::HashMap;
use std::sync::Arc;

use super::index::{Index, Range};
use super::{Answer, Content, Description, Difference, Entry, Query, Remembered, Version, decode};

/// Maximum ranges in one query, so that it fits into a user property.
const RANGES_MAX: usize = 4_096;
/// Maximum size of a range in a query's text.
const RANGE_BYTES: usize = 12;
/// Maximum size of all answers in one search, which bounds its time and memory.
const ANSWERS_BYTES_MAX: usize = 128 << 20;
/// Up to this many values, or a quarter of the remote's, are read by name.
const BY_NAME_MAX: usize = 100;

/// An answer is malformed, or the answers are too large. The reader downloads the values instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unusable;

/// The search for the differences within one filter. After a lost answer, it repeats the query.
#[derive(Debug)]
pub struct Search {
    salt: u64,
    /// The entries that the remote is expected to have: ours, except for remembered differences.
    expected: Index,
    our_count: usize,
    their_values: usize,
    /// The remembered differences, and those found so far.
    differences: HashMap<Arc<str>, Difference>,
    /// A stack of the ranges that may differ.
    open: Vec<Range>,
    asked: usize,
    answered_bytes: usize,
}

impl Search {
    pub fn new(salt: u64, ours: Vec<Entry>, remembered: &Remembered) -> Self {
        let forgetful = |(topic, earlier): (&Arc<str>, &Difference)| {
            (topic.clone(), Difference::new(None, earlier.theirs))
        };
        let mut differences: HashMap<_, _> = remembered.0.iter().map(forgetful).collect();
        let (our_count, mut expected) = (ours.len(), Vec::with_capacity(ours.len()));
        for (topic, mut version) in ours {
            if let Content::Unread(number) = &mut version.content {
                // The two sides count their writes independently, so equal numbers prove nothing.
                *number = !*number;
            }
            match differences.get_mut(&topic) {
                Some(difference) => difference.ours = Some(version),
                None => expected.push((topic, version)),
            }
        }
        for (topic, difference) in &mut differences {
            let earlier = remembered.0.get(topic);
            difference.is_unchanged = earlier.is_some_and(|it| it.ours == difference.ours);
            expected.extend(difference.theirs.map(|theirs| (topic.clone(), theirs)));
        }
        Self {
            salt,
            expected: Index::new(salt, expected),
            our_count,
            their_values: 0,
            differences,
            open: vec![Range::ALL],
            asked: 0,
            answered_bytes: 0,
        }
    }

    /// The text of the next query, or `None` if the search is complete. The limits are those for
    /// the ranges in the query and in its answer.
    pub fn query(&mut self, (bytes_max, answer_bytes_max): (usize, usize)) -> Option<String> {
        let count = (bytes_max / RANGE_BYTES).clamp(1, RANGES_MAX);
        let ranges: Vec<_> = self.open.iter().rev().take(count).copied().collect();
        self.asked = ranges.len();
        (self.asked > 0).then(|| Query { salt: self.salt, answer_bytes_max, ranges }.text())
    }

    /// Takes the answer to the last query.
    ///
    /// # Errors
    /// [`Unusable`], which ends the search.
    pub fn answered(&mut self, bytes: &[u8]) -> Result<(), Unusable> {
        let Answer { values, ranges: descriptions } = decode(bytes).ok_or(Unusable)?;
        self.answered_bytes += bytes.len();
        let asked = std::mem::take(&mut self.asked);
        if !(1..=asked).contains(&descriptions.len()) || self.answered_bytes > ANSWERS_BYTES_MAX {
            return Err(Unusable);
        }
        self.their_values = values;
        let ranges = self.open.split_off(self.open.len() - descriptions.len());
        for (range, description) in ranges.into_iter().rev().zip(descriptions) {
            match description {
                Description::Entries(entries) => self.compare(range, entries),
                Description::Digests(digests) => {
                    for (part, digest) in range.parts().ok_or(Unusable)?.into_iter().zip(digests) {
                        match digest {
                            _ if digest == self.expected.digest(part) => {}
                            0 => self.compare(part, Vec::new()),
                            _ => self.open.push(part),
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn compare(&mut self, range: Range, theirs: Vec<Entry>) {
        let mut pairs: HashMap<Arc<str>, [Option<Version>; 2]> =
            theirs.into_iter().map(|(topic, theirs)| (topic, [None, Some(theirs)])).collect();
        for (topic, expected) in self.expected.entries(range) {
            pairs.entry(topic.clone()).or_default()[0] = Some(*expected);
        }
        for (topic, [expected, theirs]) in pairs {
            let difference = match self.differences.remove(&topic) {
                Some(remembered) if remembered.theirs == theirs => remembered,
                Some(remembered) => Difference::new(remembered.ours, theirs),
                None => Difference::new(expected, theirs),
            };
            if difference.is_real() {
                self.differences.insert(topic, difference);
            }
        }
    }

    /// The number of values at the remote, by its last answer.
    pub fn their_values(&self) -> usize {
        self.their_values
    }

    /// Whether we lack most of the remote's values. A link that receives them then downloads them
    /// without searching further.
    pub fn lacks_most(&self) -> bool {
        self.their_values > 2 * self.our_count
    }

    /// Whether downloading the whole filter is better than reading `count` values by name.
    pub fn prefers_download(their_values: usize, count: usize) -> bool {
        count > BY_NAME_MAX.max(their_values / 4)
    }

    /// All differences, including remembered ones that still exist.
    pub fn into_differences(self) -> impl Iterator<Item = (Arc<str>, Difference)> {
        self.differences.into_iter().filter(|(_, difference)| difference.is_real())
    }
}
