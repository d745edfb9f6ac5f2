//! Provides the cluster's self-signed certificate to the listeners with `ssl_options.self_signed`.
//!
//! The first node that needs it creates it, and stores it in the replicated state. Each node writes it
//! to its data folder at every start, because listeners read their certificates from files.

use std::time::Duration;

use anyhow::Context as _;
use spanmq_config::Config;
use spanmq_raft::RaftNode;
use spanmq_sites::SelfSigned;
use spanmq_state::{Command, SecretText};

use crate::settings::listeners::self_signed_file;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

fn is_used(config: &Config) -> bool {
    config.listeners.enabled().any(|it| it.tls.is_some_and(|tls| tls.is_self_signed()))
}

/// Writes the file, if a listener needs it. Waits for a quorum if the cluster has no certificate yet.
///
/// # Errors
/// The certificate cannot be created or written.
pub(crate) async fn install(raft: &RaftNode, config: &Config) -> anyhow::Result<()> {
    if !is_used(config) {
        return Ok(());
    }
    let SelfSigned { certificate, key } = loop {
        if let Some(stored) = SelfSigned::find(&raft.state()) {
            break stored;
        }
        if let Err(error) = raft.propose(vec![Command::Access(generate()?.create())]).await {
            tracing::warn!(%error, "cannot store the cluster's self-signed certificate yet; retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    let file = self_signed_file(config);
    crate::disk::private_dir(file.parent().unwrap_or(&file))?;
    spanmq_segment::replace_file(&file, [&certificate, key.reveal()].concat().as_bytes())
        .context("cannot write the cluster's self-signed certificate")
}

/// Refuses a reload that needs the certificate, if this node has not written it at its start.
pub(crate) fn check_installed(config: &Config) -> anyhow::Result<()> {
    anyhow::ensure!(
        !is_used(config) || self_signed_file(config).exists(),
        "the first listener with ssl_options.self_signed needs a restart"
    );
    Ok(())
}

fn generate() -> anyhow::Result<SelfSigned> {
    let key = rcgen::KeyPair::generate()?;
    let mut params = rcgen::CertificateParams::new([SelfSigned::NAME.to_owned()])?;
    params.distinguished_name.push(rcgen::DnType::CommonName, SelfSigned::NAME);
    let certificate = params.self_signed(&key)?.pem();
    Ok(SelfSigned { certificate, key: SecretText::new(key.serialize_pem()) })
}
