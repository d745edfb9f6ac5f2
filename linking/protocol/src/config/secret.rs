//! Secrets: shown to nobody, read where they are used (C-9, R-6).

/// A password or key. `Debug` and `Display` print `***`; equality compares the value.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, derive_more::Display)]
#[debug("***")]
#[display("***")]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// The text as configured. For storing and for the wire only.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The path of `file://path`, with environment references not yet expanded. The content is the
    /// secret, without trailing whitespace; the reference is no secret itself.
    pub fn file(&self) -> Option<&str> {
        self.0.strip_prefix("file://")
    }
}
