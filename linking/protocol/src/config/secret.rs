//! Secrets, which are never displayed and are read only where they are used (C-9, R-6).

/// The placeholder that replaces a secret.
pub const REDACTED: &str = "******";

/// A password or key. `Debug` and `Display` print `***`; equality compares the value.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, derive_more::Display)]
#[debug("***")]
#[display("***")]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// Returns the secret as configured. Use it only for storage and for sending to the remote.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns the path of a `file://path` reference, with environment variables not yet expanded.
    /// The secret is the file's content without trailing whitespace; the reference itself is not
    /// secret.
    pub fn file(&self) -> Option<&str> {
        self.0.strip_prefix("file://")
    }
}
