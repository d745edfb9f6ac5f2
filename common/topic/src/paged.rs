//! A vector that grows by one page at a time.
//!
//! A `Vec` doubles, so up to half of a large one is unused. That part is resident too whenever the
//! allocator reuses freed memory for it.

use std::ops::{Index, IndexMut};

const PAGE_ITEMS: usize = 256;

/// A list of items that are only appended, and addressed by position.
#[derive(Clone)]
pub(crate) struct Paged<T> {
    /// All pages but the last are full.
    pages: Vec<Vec<T>>,
}

impl<T> Paged<T> {
    pub(crate) fn new() -> Self {
        Self { pages: Vec::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.pages.last().map_or(0, |last| (self.pages.len() - 1) * PAGE_ITEMS + last.len())
    }

    pub(crate) fn push(&mut self, item: T) {
        match self.pages.last_mut() {
            Some(last) if last.len() < PAGE_ITEMS => last.push(item),
            Some(_) => {
                let mut page = Vec::with_capacity(PAGE_ITEMS);
                page.push(item);
                self.pages.push(page);
            }
            // The first page grows by doubling, so that a small table stays small.
            None => self.pages.push(vec![item]),
        }
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> Option<&T> {
        self.pages.get(at / PAGE_ITEMS)?.get(at % PAGE_ITEMS)
    }

    pub(crate) fn get_mut(&mut self, at: usize) -> Option<&mut T> {
        self.pages.get_mut(at / PAGE_ITEMS)?.get_mut(at % PAGE_ITEMS)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.pages.iter().flatten()
    }
}

impl<T> Index<usize> for Paged<T> {
    type Output = T;

    #[inline]
    fn index(&self, at: usize) -> &T {
        &self.pages[at / PAGE_ITEMS][at % PAGE_ITEMS]
    }
}

impl<T> IndexMut<usize> for Paged<T> {
    #[inline]
    fn index_mut(&mut self, at: usize) -> &mut T {
        &mut self.pages[at / PAGE_ITEMS][at % PAGE_ITEMS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paged_items_keep_their_positions_and_waste_at_most_one_page() {
        let (mut paged, count) = (Paged::new(), 4 * PAGE_ITEMS + 1);
        for item in 0..count {
            assert_eq!((paged.len(), paged.get(item)), (item, None));
            paged.push(item);
        }
        assert!((0..count).all(|at| paged[at] == at));
        assert!(paged.iter().copied().eq(0..count));
        assert_eq!(paged.pages.iter().map(Vec::capacity).sum::<usize>(), 5 * PAGE_ITEMS);
    }
}
