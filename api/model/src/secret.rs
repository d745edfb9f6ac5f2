//! A text that must not be seen (A9).

use serde::Deserialize;

/// A password in a request. It prints as `***` and cannot be serialized.
#[derive(Clone, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("***")]
pub struct Secret(String);

impl Secret {
    /// The text itself; keep it out of logs and answers.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}
