//! Certificate revocation on one listener: the lists in force, and the connections that depend on them.
//! The node reads and fetches the lists.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use ntex_io::IoRef;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use spanmq_tls::{ClientChain, Revocations, Standing};
use tokio::sync::{Notify, watch};

use crate::config::RevocationConfig;
use crate::metrics::Metrics;

/// The revocation state of one listener.
#[derive(Debug)]
pub struct Revocation {
    /// Where its lists come from.
    pub config: RevocationConfig,
    /// The lists. Each change is compared with the open connections.
    pub lists: watch::Sender<Revocations>,
    authorities: Vec<CertificateDer<'static>>,
    /// Lists that clients wait for, by URL, each with the certificate that must have signed it.
    wanted: Mutex<HashMap<String, CertificateDer<'static>>>,
    is_wanted: Notify,
}

impl Revocation {
    pub(crate) fn new(
        config: RevocationConfig,
        lists: Revocations,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Self {
        let (wanted, is_wanted) = Default::default();
        Self { config, lists: watch::Sender::new(lists), authorities, wanted, is_wanted }
    }

    /// Waits until a client needs lists that have not been asked for yet.
    pub async fn wanted(&self) -> HashMap<String, CertificateDer<'static>> {
        self.is_wanted.notified().await;
        std::mem::take(&mut self.wanted.lock())
    }

    /// Whether the lists at hand revoke a chain that leads to a trusted authority.
    pub(crate) fn is_revoked(&self, shown: &[CertificateDer<'_>]) -> bool {
        let chain = self.chain(shown);
        self.lists.borrow().is_revoked(&chain)
    }

    fn chain(&self, shown: &[CertificateDer<'_>]) -> ClientChain {
        ClientChain::new(shown, &self.authorities, self.config.fetches)
    }

    /// Waits for the list of a client's certificate, and ends the connection if that is ever revoked.
    ///
    /// # Errors
    /// It is revoked, or its list is missing.
    pub(crate) async fn admit(
        &self,
        shown: &[CertificateDer<'_>],
        io: IoRef,
        metrics: Arc<Metrics>,
    ) -> io::Result<()> {
        let (chain, mut lists) = (self.chain(shown), self.lists.subscribe());
        loop {
            let standing = lists.borrow_and_update().standing(&chain);
            let (why, refused) = match standing {
                Standing::Good => break,
                Standing::Revoked => {
                    ("the certificate of the client is revoked", &metrics.refused_revoked)
                }
                Standing::NoList => (
                    "there is no revocation list for the certificate of the client",
                    &metrics.refused_without_crl,
                ),
                Standing::Fetch { url, issuer } => {
                    self.wanted.lock().insert(url, issuer);
                    self.is_wanted.notify_one();
                    lists.changed().await.map_err(io::Error::other)?;
                    continue;
                }
            };
            refused.inc();
            return Err(io::Error::other(why));
        }
        tokio::task::spawn_local(async move {
            let revoked = async { lists.wait_for(|lists| lists.is_revoked(&chain)).await.is_ok() };
            tokio::select! {
                () = io.on_disconnect() => {}
                true = revoked => {
                    tracing::info!(subject = ?chain.subject(), "a connection with a revoked certificate is closed");
                    metrics.closed_revoked.inc();
                    io.close();
                }
            }
        });
        Ok(())
    }
}
