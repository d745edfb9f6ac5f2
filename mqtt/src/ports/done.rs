//! A completion callback for a batch.

/// A callback that receives the one result for a batch of requests. Dropping it without a result
/// counts as a refusal of every request in the batch.
pub struct Done<T>(Option<Box<dyn FnOnce(Option<T>) + Send>>);

impl<T> Done<T> {
    /// Wraps a callback that runs once: with the result, or with `None` if this is dropped first.
    pub fn new(answer: impl FnOnce(Option<T>) + Send + 'static) -> Self {
        Self(Some(Box::new(answer)))
    }

    /// A callback that discards the result.
    #[must_use]
    pub fn ignore() -> Self {
        Self(None)
    }

    /// Passes the result to the callback.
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
