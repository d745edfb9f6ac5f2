//! A string type that keeps passwords out of logs and responses (A9).

use serde::Deserialize;

/// A password in a request. It prints as `***` and cannot be serialized.
#[derive(Clone, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("***")]
pub struct Secret(String);

impl Secret {
    /// The plain text. Keep it out of logs and responses.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}
