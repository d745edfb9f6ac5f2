//! Counts messages and bytes by topic for a limited time, for `spanmq topics top`.
//!
//! The broker and the links report messages to the process's [`Sampler`], but only while [`is_on`].
//! That flag is separate from the one of traces, which would switch on all their steps too.

mod sampler;
mod tally;
#[cfg(test)]
mod tests;

pub use sampler::{Direction, Part, RUNNING_MAX, Remote, Sampler, Spec, State};
pub use tally::{Count, Ranking, Row, Tally};

static SAMPLER: Sampler = Sampler::new();

/// The samples of this process.
#[must_use]
pub fn sampler() -> &'static Sampler {
    &SAMPLER
}

/// Whether a sample is running. This is all that a message costs without one.
#[inline]
#[must_use]
pub fn is_on() -> bool {
    SAMPLER.is_on()
}
