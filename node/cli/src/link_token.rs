//! The invitation in `SPANMQ_LINK_TOKEN`, for `spanmq start` and `spanmq link accept`.

use anyhow::Context as _;
use spanmq_sites::Invitation;

pub const VARIABLE: &str = "SPANMQ_LINK_TOKEN";

/// Reads the invitation from `SPANMQ_LINK_TOKEN`, which holds a token or `file://PATH`.
///
/// # Errors
/// The file cannot be read, or the text is not a token.
pub fn from_environment() -> anyhow::Result<Option<Invitation>> {
    let value = std::env::var_os(VARIABLE).unwrap_or_default();
    let value = value.to_string_lossy();
    let token = match value.trim().strip_prefix("file://") {
        Some(path) => spanmq_text::read(std::path::Path::new(path))
            .with_context(|| format!("{VARIABLE}: {path} cannot be read"))?,
        // Treat an empty variable as unset, because Docker Compose passes unset variables on as
        // empty.
        None if value.trim().is_empty() => return Ok(None),
        None => value.into_owned(),
    };
    Invitation::parse(&token).map(Some).context(VARIABLE)
}
