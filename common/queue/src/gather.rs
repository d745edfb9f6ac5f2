//! Collects the results of a batch that was split into parts.

/// Collects one result `T` per message of a batch, for a waiter `W` that needs all of them.
#[derive(Debug)]
pub struct Gather<T, W> {
    results: Vec<T>,
    open_parts: usize,
    waiter: Option<W>,
}

impl<T, W> Gather<T, W> {
    /// Expects `parts` calls of [`Self::add`]. A result that no part sets keeps its default.
    pub fn new(defaults: Vec<T>, parts: usize, waiter: W) -> Self {
        Self { results: defaults, open_parts: parts, waiter: Some(waiter) }
    }

    /// Records the results of one part, by index in the batch. After the last part, returns the
    /// waiter and all results.
    #[must_use]
    pub fn add(&mut self, part: impl IntoIterator<Item = (usize, T)>) -> Option<(W, Vec<T>)> {
        for (index, result) in part {
            if let Some(place) = self.results.get_mut(index) {
                *place = result;
            }
        }
        self.open_parts = self.open_parts.saturating_sub(1);
        let waiter = self.waiter.take_if(|_| self.open_parts == 0)?;
        Some((waiter, std::mem::take(&mut self.results)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_the_last_part_of_a_batch_returns_all_results_once_in_batch_order() {
        let mut gather = Gather::new(vec![0; 4], 2, "waiter");
        assert_eq!(gather.add([(3, 30), (1, 10)]), None);
        assert_eq!(gather.add([(2, 20)]), Some(("waiter", vec![0, 10, 20, 30])));
        assert_eq!(gather.add([(0, 1)]), None);
    }
}
