//! Switches a node's certificate files to the CA of a new cluster secret. Each step is idempotent,
//! and the files can still be loaded after a crash at any point.

use std::fs;
use std::path::Path;

use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;

use super::{
    CA_FILE, CA_KEY_FILE, Credentials, NODE_FILE, at, certificates, read, remove, rename,
    replace_private, sync_dir,
};
use crate::ca::ClusterCa;
use crate::error::CaError;
use crate::secret::ClusterSecret;

/// The file that holds the old and the new CA certificate while both are trusted.
const ALSO_TRUSTED_FILE: &str = "also-trusted.pem";
/// Staging directory for the complete files of the new CA, until they have replaced the current
/// ones.
const NEXT_DIR: &str = "next";

impl Credentials {
    /// Trusts the CA of `secret` in addition to the current CA. Takes effect at the next
    /// [`Credentials::load`].
    ///
    /// # Errors
    /// [`CaError`] when the files cannot be read or written.
    pub fn trust_next(
        dir: &Path,
        cluster_name: &str,
        secret: &ClusterSecret,
    ) -> Result<(), CaError> {
        trust(dir, &ClusterCa::of_secret(cluster_name, secret)?).map(drop)
    }

    /// Switches to a node certificate signed by the CA of `secret`. The old CA stays trusted.
    ///
    /// # Errors
    /// As [`Credentials::trust_next`].
    pub fn switch_to(
        dir: &Path,
        cluster_name: &str,
        node_name: &str,
        secret: &ClusterSecret,
    ) -> Result<(), CaError> {
        let next = ClusterCa::of_secret(cluster_name, secret)?;
        if trust(dir, &next)? {
            let node_pem = next.issue(node_name, OffsetDateTime::now_utc())?;
            Self::store(&dir.join(NEXT_DIR), next, &node_pem)?;
        }
        complete_switch(dir)
    }

    /// Stops trusting the old CA, so that only the current CA is trusted.
    ///
    /// # Errors
    /// As [`Credentials::trust_next`].
    pub fn retire_former(dir: &Path) -> Result<(), CaError> {
        remove(&dir.join(ALSO_TRUSTED_FILE))?;
        sync_dir(dir)
    }
}

/// Adds `next` to the trusted CAs. Returns false if it already is the current CA.
fn trust(dir: &Path, next: &ClusterCa) -> Result<bool, CaError> {
    complete_switch(dir)?;
    let (present, next) = (read(dir, CA_FILE)?, next.certificate_pem());
    if present != next {
        replace_private(&dir.join(ALSO_TRUSTED_FILE), &format!("{present}{next}"))?;
    }
    Ok(present != next)
}

pub(super) fn complete_switch(dir: &Path) -> Result<(), CaError> {
    let next = dir.join(NEXT_DIR);
    if !next.exists() {
        return Ok(());
    }
    for name in
        [CA_FILE, CA_KEY_FILE, NODE_FILE].into_iter().filter(|name| next.join(name).exists())
    {
        rename(&next.join(name), &dir.join(name))?;
    }
    fs::remove_dir(&next).map_err(at("removing", &next))
}

pub(super) fn also_trusted(dir: &Path) -> Result<Vec<CertificateDer<'static>>, CaError> {
    match dir.join(ALSO_TRUSTED_FILE).exists() {
        true => Ok(certificates(read(dir, ALSO_TRUSTED_FILE)?.as_bytes()).unwrap_or_default()),
        false => Ok(Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_completes_a_ca_switch_interrupted_by_a_crash() {
        for moved in 0..=3 {
            let (folder, secret) = (tempfile::tempdir().unwrap(), ClusterSecret::generate());
            let (dir, next) = (folder.path().join("own"), folder.path().join("own").join(NEXT_DIR));
            Credentials::init(&dir, "east", "n1").unwrap();
            Credentials::trust_next(&dir, "east", &secret).unwrap();
            let wanted =
                Credentials::of_secret(&next, "east", "n1", &secret).unwrap().fingerprint();
            for name in &[CA_FILE, CA_KEY_FILE, NODE_FILE][..moved] {
                fs::rename(next.join(name), dir.join(name)).unwrap();
            }

            assert_eq!(Credentials::load(&dir).unwrap().unwrap().fingerprint(), wanted);
            Credentials::switch_to(&dir, "east", "n1", &secret).unwrap();
            assert_eq!(also_trusted(&dir).unwrap().len(), 2, "the former CA is still trusted");
            Credentials::retire_former(&dir).unwrap();
            assert!(also_trusted(&dir).unwrap().is_empty());
        }
    }
}
