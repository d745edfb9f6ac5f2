//! Cuts a long list into portions that each fit a log entry.
//!
//! A count alone does not do that: topics, filters and client IDs can have 64 KiB each.

use serde::Serialize;

use crate::codec;

/// Items in a portion: about a millisecond of work for each member.
const ITEMS_MAX: usize = 1_024;
/// Encoded bytes in a portion, unless a single item has more.
const BYTES_MAX: usize = 1 << 20;

/// Splits commands, or the items that a command lists, keeping their order. No portion is empty.
pub fn portions<T: Serialize>(items: Vec<T>) -> impl Iterator<Item = Vec<T>> {
    let mut rest = items.into_iter();
    std::iter::from_fn(move || match fitting(rest.as_slice()) {
        0 => None,
        // The usual case, which keeps the list's memory.
        all if all == rest.len() => Some(std::mem::take(&mut rest).collect()),
        count => Some(rest.by_ref().take(count).collect()),
    })
}

/// The length of the first portion.
fn fitting<T: Serialize>(items: &[T]) -> usize {
    let mut bytes = 0;
    let overflow = items.iter().take(ITEMS_MAX).position(|item| {
        bytes += codec::encoded_bytes(item);
        bytes > BYTES_MAX
    });
    overflow.map_or(items.len().min(ITEMS_MAX), |count| count.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lengths of the portions of texts with these sizes.
    fn lengths(sizes: &[usize]) -> Vec<usize> {
        let items: Vec<_> = sizes.iter().map(|size| "x".repeat(*size)).enumerate().collect();
        let portions: Vec<_> = portions(items.clone()).collect();
        assert!(portions.concat() == items, "all items, in their order");
        portions.iter().map(Vec::len).collect()
    }

    #[test]
    fn short_items_are_cut_by_count_and_long_ones_by_size() {
        assert!(lengths(&[]).is_empty());
        assert_eq!(lengths(&[10; 1_024]), [1_024]);
        assert_eq!(lengths(&[10; 2_049]), [1_024, 1_024, 1]);
        assert_eq!(lengths(&[65_535; 40]), [15, 15, 10]);
    }

    #[test]
    fn an_item_above_the_limit_goes_alone() {
        assert_eq!(lengths(&[1, 1, 2 * BYTES_MAX, 1]), [2, 1, 1]);
    }
}
