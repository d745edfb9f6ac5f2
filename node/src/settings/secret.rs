//! Resolves configured secrets, which may be stored in files.

use anyhow::Context as _;

/// Returns the secret's literal value, or the content of the file if it has the form `file://PATH`.
pub(crate) fn read_secret(secret: &spanmq_config::Secret) -> anyhow::Result<String> {
    let text = secret.reveal();
    match text.strip_prefix("file://") {
        Some(path) => {
            let content = spanmq_text::read(path.as_ref()).with_context(|| path.to_owned())?;
            Ok(content.trim_end().to_owned())
        }
        None => Ok(text.to_owned()),
    }
}
