//! Collects the answers to a batch that was split into parts.

/// One answer `T` per message of a batch, and `W`, who waits for all of them.
#[derive(Debug)]
pub struct Gather<T, W> {
    answers: Vec<T>,
    open_parts: usize,
    waiter: Option<W>,
}

impl<T, W> Gather<T, W> {
    /// Waits for `parts` calls of [`Self::add`]. An answer that no part sets keeps its default.
    pub fn new(defaults: Vec<T>, parts: usize, waiter: W) -> Self {
        Self { answers: defaults, open_parts: parts, waiter: Some(waiter) }
    }

    /// Takes the answers of one part, by index in the batch. The last part returns all of them.
    #[must_use]
    pub fn add(&mut self, part: impl IntoIterator<Item = (usize, T)>) -> Option<(W, Vec<T>)> {
        for (index, answer) in part {
            if let Some(place) = self.answers.get_mut(index) {
                *place = answer;
            }
        }
        self.open_parts = self.open_parts.saturating_sub(1);
        let waiter = self.waiter.take_if(|_| self.open_parts == 0)?;
        Some((waiter, std::mem::take(&mut self.answers)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_part_returns_all_answers_in_the_order_of_the_batch_once() {
        let mut gather = Gather::new(vec![0; 4], 2, "waiter");
        assert_eq!(gather.add([(3, 30), (1, 10)]), None);
        assert_eq!(gather.add([(2, 20)]), Some(("waiter", vec![0, 10, 20, 30])));
        assert_eq!(gather.add([(0, 1)]), None);
    }
}
