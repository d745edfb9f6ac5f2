//! Reads secrets at the time of use, so that a changed file applies from the next connection (C-9).

use spanmq_link_protocol::config::Secret;
use spanmq_link_protocol::reason::{Reason, ReasonWord};

/// Returns the secret's value, either from the configuration or from the file that it refers to.
///
/// # Errors
/// The file cannot be read. The reason includes its path.
pub(crate) fn read(secret: &Secret) -> Result<String, Reason> {
    let Some(path) = secret.file().map(expand) else { return Ok(secret.reveal().to_owned()) };
    match spanmq_text::read(path.as_ref()) {
        Ok(text) => Ok(text.trim_end().to_owned()),
        Err(error) => {
            Err(Reason::with_detail(ReasonWord::SecretUnreadable, &format!("{path}: {error}")))
        }
    }
}

/// Replaces each `${NAME}` with the environment variable's value, if that variable is set (C-9).
fn expand(path: &str) -> String {
    let mut out = String::new();
    let mut rest = path;
    while let Some((before, after)) = rest.split_once("${") {
        out.push_str(before);
        let Some((name, tail)) = after.split_once('}') else {
            rest = &rest[before.len()..];
            break;
        };
        match std::env::var(name) {
            Ok(value) => out.push_str(&value),
            Err(_) => out.push_str(&format!("${{{name}}}")),
        }
        rest = tail;
    }
    out.push_str(rest);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers requirement C-9: environment variables in the path of a secret file.
    #[test]
    fn path_expands_set_env_variables_and_keeps_unset_ones() {
        let home = std::env::var("PATH").unwrap();
        assert_eq!(expand("${PATH}/clink"), format!("{home}/clink"));
        for path in ["/run/secrets/clink", "${NO_SUCH_VARIABLE_HERE}/x", "/a${b", ""] {
            assert_eq!(expand(path), path);
        }
    }

    #[test]
    fn secret_file_is_read_without_trailing_whitespace() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        std::fs::write(&file, "two words \n\n").unwrap();
        let named = |path: &std::path::Path| Secret::new(format!("file://{}", path.display()));
        assert_eq!(read(&named(&file)).unwrap(), "two words");
        let missing = read(&named(&dir.path().join("missing"))).unwrap_err();
        assert_eq!(missing.word, ReasonWord::SecretUnreadable);
        assert!(missing.detail.unwrap().contains("missing"));
    }
}
