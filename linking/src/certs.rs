//! Writes certificates that are configured as inline PEM text to files on this node (C-10). Each
//! new connection reads the files, so a renewed certificate applies from the next connection.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use spanmq_link_protocol::config::{LinkConfig, Secret, pem_path};
use spanmq_segment::{create_private_dir, replace_file};

/// The folder that holds one link's certificate files.
pub(crate) fn folder(data_dir: &Path, link: &str) -> PathBuf {
    let mut any_file = data_dir.join(pem_path(link, "certfile"));
    any_file.pop();
    any_file
}

/// Writes inline PEM text to files, and returns the configuration with their paths instead.
///
/// # Errors
/// When a file cannot be written.
pub(crate) fn to_files(data_dir: &Path, config: &Arc<LinkConfig>) -> io::Result<Arc<LinkConfig>> {
    let pems = config.ssl.inline_pems();
    if pems.is_empty() {
        return Ok(config.clone());
    }
    create_private_dir(&folder(data_dir, &config.name)).map_err(io::Error::other)?;
    let mut changed = (**config).clone();
    for (field, text) in pems {
        let file = data_dir.join(pem_path(&config.name, field));
        replace_file(&file, text.as_bytes()).map_err(io::Error::other)?;
        let path = file.to_string_lossy().into_owned();
        match field {
            "cacertfile" => changed.ssl.cacertfile = Some(path),
            "certfile" => changed.ssl.certfile = Some(path),
            _ => changed.ssl.keyfile = Some(Secret::new(path)),
        }
    }
    Ok(Arc::new(changed))
}

/// Removes the files that [`to_files`] wrote for a deleted link.
pub(crate) fn remove(data_dir: &Path, link: &str) {
    let dir = folder(data_dir, link);
    if dir.exists()
        && let Err(error) = std::fs::remove_dir_all(&dir)
    {
        tracing::warn!(%error, dir = %dir.display(), "old certificates of a link cannot be removed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use spanmq_link_protocol::config::{ParseContext, parse_create};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn inline_pem_is_written_to_an_owner_only_file_and_replaced_by_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let body = serde_json::json!({
            "name": "eu", "server": "h", "topics": [],
            "ssl": {"enable": true, "cacertfile": pem, "certfile": "/some/path", "keyfile": pem},
        });
        let config = parse_create(&body, ParseContext { local_cluster: "us" }).unwrap();
        let changed = to_files(dir.path(), &Arc::new(config)).unwrap();
        let ca = changed.ssl.cacertfile.clone().unwrap();
        assert!(ca.ends_with("certs/cluster/links/eu/cacert.pem"), "{ca}");
        assert_eq!(std::fs::read_to_string(&ca).unwrap(), pem);
        assert_eq!(changed.ssl.certfile.as_deref(), Some("/some/path"));
        let key = std::fs::metadata(changed.ssl.keyfile.as_ref().unwrap().reveal()).unwrap();
        assert_eq!(key.permissions().mode() & 0o077, 0);
        remove(dir.path(), "eu");
        assert!(!folder(dir.path(), "eu").exists());
    }
}
