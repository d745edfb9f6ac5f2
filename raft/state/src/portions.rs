//! Splits a long list into portions that each fit into a log entry.
//!
//! Limiting the item count is not enough, because topics, filters and client IDs can be 64 KiB
//! each.

use serde::Serialize;

use crate::codec;

/// Maximum number of items in a portion, which takes each member about a millisecond to apply.
const ITEMS_MAX: usize = 1_024;
/// Maximum encoded size of a portion, unless a single item is larger.
const BYTES_MAX: usize = 1 << 20;

/// Splits a list of commands, or of the items of one command, into non-empty portions in the same
/// order.
pub fn portions<T: Serialize>(items: Vec<T>) -> impl Iterator<Item = Vec<T>> {
    let mut rest = items.into_iter();
    std::iter::from_fn(move || match fitting(rest.as_slice()) {
        0 => None,
        // The usual case: everything fits, and the vector's allocation is reused.
        all if all == rest.len() => Some(std::mem::take(&mut rest).collect()),
        count => Some(rest.by_ref().take(count).collect()),
    })
}

/// The number of leading items that fit into one portion.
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

    /// Splits strings of the given sizes and returns the number of items in each portion.
    fn lengths(sizes: &[usize]) -> Vec<usize> {
        let items: Vec<_> = sizes.iter().map(|size| "x".repeat(*size)).enumerate().collect();
        let portions: Vec<_> = portions(items.clone()).collect();
        assert!(portions.concat() == items, "all items, in their order");
        portions.iter().map(Vec::len).collect()
    }

    #[test]
    fn list_is_split_into_portions_limited_by_item_count_and_by_size() {
        assert!(lengths(&[]).is_empty());
        assert_eq!(lengths(&[10; 1_024]), [1_024]);
        assert_eq!(lengths(&[10; 2_049]), [1_024, 1_024, 1]);
        assert_eq!(lengths(&[65_535; 40]), [15, 15, 10]);
    }

    #[test]
    fn oversized_item_gets_its_own_portion() {
        assert_eq!(lengths(&[1, 1, 2 * BYTES_MAX, 1]), [2, 1, 1]);
    }
}
