//! The way back for the answer to a batch.

/// The one answer to a batch. Dropping it unanswered counts as a refusal of the whole batch.
pub struct Done<T>(Option<Box<dyn FnOnce(Option<T>) + Send>>);

impl<T> Done<T> {
    /// Calls `answer` once: with the value, or with `None` when it is dropped unanswered.
    pub fn new(answer: impl FnOnce(Option<T>) + Send + 'static) -> Self {
        Self(Some(Box::new(answer)))
    }

    /// For batches nobody waits for.
    #[must_use]
    pub fn ignore() -> Self {
        Self(None)
    }

    /// Gives the answer.
    pub fn answer(mut self, value: T) {
        if let Some(answer) = self.0.take() {
            answer(Some(value));
        }
    }
}

impl<T> Drop for Done<T> {
    fn drop(&mut self) {
        if let Some(answer) = self.0.take() {
            answer(None);
        }
    }
}

impl<T> std::fmt::Debug for Done<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Done")
    }
}
