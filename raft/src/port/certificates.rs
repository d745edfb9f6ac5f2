//! This node's certificate from the cluster CA: how it is obtained, renewed, and replaced when the
//! cluster secret changes.
//!
//! Every member holds the CA key, so renewal is local. Existing connections stay open, and new ones
//! present the new certificate.

use std::{path::PathBuf, sync::Arc, time::Duration};

use spanmq_port::{CaError, ClusterSecret, Credentials, EnrolError, JoinToken, Security, enrol};
use spanmq_state::joining::{Replacement, Step};
use time::OffsetDateTime;

use super::ClusterPort;
use crate::options::PortSecurity;

/// The folder of the certificates, beside the identity file.
pub(crate) const CERTIFICATES: &str = "cluster-tls";

/// Why a step of the CA rotation failed.
pub(crate) type RotationError = Box<dyn std::error::Error + Send + Sync>;

impl ClusterPort {
    /// Whether the certificate comes from the cluster's own CA, and so is this node's to manage.
    pub(crate) fn uses_cluster_ca(&self) -> bool {
        matches!(self.options.security, PortSecurity::ClusterCa)
    }

    /// Loads the stored certificate for use in TLS handshakes. Returns false if there is none.
    pub(crate) fn load_certificate(&self) -> Result<bool, CaError> {
        let Some(stored) = Credentials::load(&self.certificate_dir())? else { return Ok(false) };
        self.present_certificate(stored);
        Ok(true)
    }

    /// Loads the stored certificate, which an interrupted start may have left, or else derives one
    /// from the cluster secret. Returns false if there is neither a certificate nor a secret.
    pub(crate) fn load_or_derive_certificate(&self) -> Result<bool, CaError> {
        if self.load_certificate()? {
            return Ok(true);
        }
        let (dir, options) = (self.certificate_dir(), &self.options);
        let Some(secret) = &options.secret else { return Ok(false) };
        let derived =
            Credentials::of_secret(&dir, &options.cluster_name, &options.node_name, secret)?;
        self.present_certificate(derived);
        Ok(true)
    }

    /// Creates the CA of a new cluster, and presents a certificate from it.
    pub(crate) fn create_ca(&self) -> Result<(), CaError> {
        let (dir, options) = (self.certificate_dir(), &self.options);
        self.present_certificate(Credentials::init(
            &dir,
            &options.cluster_name,
            &options.node_name,
        )?);
        Ok(())
    }

    /// Obtains a certificate from `seed` with a join token, and presents it.
    pub(crate) async fn enrol(&self, seed: &str, token: &JoinToken) -> Result<(), EnrolError> {
        let (dir, options) = (self.certificate_dir(), &self.options);
        let enrolled =
            enrol(seed, &options.dial_map, token, &options.node_name, &dir, &options.port);
        self.present_certificate(enrolled.await?);
        Ok(())
    }

    /// Creates a token with which another node can enrol.
    pub(crate) fn join_token(&self, valid_for: Option<Duration>) -> Result<JoinToken, CaError> {
        match self.context.security() {
            Security::Tls(credentials) => credentials.token(valid_for),
            Security::Dev => Err(CaError::NoCaKey),
        }
    }

    /// Renews the certificate if it is due at `now`, and returns whether it was renewed.
    pub(crate) fn renew_certificate(&self, now: OffsetDateTime) -> Result<bool, CaError> {
        let Security::Tls(credentials) = self.context.security() else { return Ok(false) };
        let dir = self.certificate_dir();
        let renewed: Option<Arc<Credentials>> =
            credentials.renew_if_due(&dir, &self.options.node_name, now)?;
        let Some(renewed) = renewed else { return Ok(false) };
        tracing::info!(until = %renewed.not_after(), "this node has a new certificate");
        self.present_certificate(renewed);
        Ok(true)
    }

    /// Performs a step of the CA rotation, including the earlier steps, which a node that joined
    /// during the rotation has missed.
    pub(crate) fn rotate_ca(
        &self,
        Replacement { step, secret, .. }: &Replacement,
    ) -> Result<(), RotationError> {
        let (dir, options) = (self.certificate_dir(), &self.options);
        let secret = ClusterSecret::parse(secret.reveal())?;
        match step {
            Step::Trust => Credentials::trust_next(&dir, &options.cluster_name, &secret)?,
            Step::Switch | Step::Retire => {
                Credentials::switch_to(&dir, &options.cluster_name, &options.node_name, &secret)?
            }
        }
        if *step == Step::Retire {
            Credentials::retire_former(&dir)?;
        }
        self.load_certificate()?;
        tracing::info!(?step, "this node has completed a step of the cluster secret rotation");
        Ok(())
    }

    fn present_certificate(&self, credentials: Arc<Credentials>) {
        self.context.replace_security(Security::Tls(credentials));
    }

    fn certificate_dir(&self) -> PathBuf {
        self.identity.dir().join(CERTIFICATES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RaftNode, RaftOptions, StartMode};

    #[tokio::test]
    async fn certificate_is_renewed_with_a_third_of_its_lifetime_left() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = RaftOptions::new(dir.path(), "n1@a", "east", ([127, 0, 0, 1], 0).into());
        options.start_mode = StartMode::Init;
        let node = RaftNode::start(options).unwrap();
        node.ready().await.unwrap();
        let port = &node.core().port;
        let (now, month) = (OffsetDateTime::now_utc(), time::Duration::days(30));
        assert!(!port.renew_certificate(now + month * 7).unwrap());
        assert!(port.renew_certificate(now + month * 9).unwrap());
        assert!(!port.renew_certificate(now + month * 9).unwrap(), "already renewed");
        let stored = Credentials::load(&port.certificate_dir()).unwrap().unwrap();
        assert!(stored.not_after() > now + month * 20);
        node.shutdown().await;
    }
}
