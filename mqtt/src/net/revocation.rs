//! Certificate revocation on one listener: checks new and open connections against the current
//! revocation lists. The `node` crate loads and fetches the lists.

use std::collections::HashSet;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use ntex_io::IoRef;
use parking_lot::Mutex;
use spanmq_tls::{ClientChain, ListSource, RevocationStatus, Revocations};
use tokio::sync::{Notify, watch};

use super::socket::SocketState;
use crate::config::RevocationConfig;
use crate::metrics::Metrics;

/// Maximum number of missing lists that are remembered for the alarm.
const MISSING_MAX: usize = 64;

/// The revocation state of one listener.
#[derive(Debug)]
pub struct Revocation {
    /// Where the listener's revocation lists come from.
    pub config: RevocationConfig,
    /// The current revocation lists. Open connections are checked again after each change.
    pub lists: watch::Sender<Revocations>,
    /// The lists that clients are waiting for.
    wanted: Mutex<HashSet<ListSource>>,
    is_wanted: Notify,
    /// The lists that clients have needed, and that cannot be downloaded.
    missing: Mutex<Vec<ListSource>>,
}

impl Revocation {
    pub(crate) fn new(config: RevocationConfig, lists: Revocations) -> Self {
        let (wanted, is_wanted, missing) = Default::default();
        Self { config, lists: watch::Sender::new(lists), wanted, is_wanted, missing }
    }

    /// Waits until clients need revocation lists to be fetched, and returns their sources.
    pub async fn wanted(&self) -> HashSet<ListSource> {
        self.is_wanted.notified().await;
        std::mem::take(&mut self.wanted.lock())
    }

    /// The lists that clients have needed, that cannot be downloaded, and that the file still lacks.
    pub fn missing(&self) -> Vec<ListSource> {
        let (lists, mut missing) = (self.lists.borrow(), self.missing.lock());
        missing.retain(|source| !lists.has_file_for(source));
        missing.clone()
    }

    fn note_missing(&self, chain: &ClientChain) {
        let (lists, mut missing) = (self.lists.borrow(), self.missing.lock());
        for source in lists.missing(chain, self.config.fetches) {
            if missing.len() < MISSING_MAX && !missing.contains(source) {
                missing.push(source.clone());
            }
        }
    }

    /// Checks a client's certificate, and waits for its revocation list if that must be fetched.
    /// Closes the connection if the certificate is revoked later.
    ///
    /// # Errors
    /// The certificate is revoked, or its revocation list is missing.
    pub(crate) async fn admit(
        &self,
        chain: ClientChain,
        (io, socket): (IoRef, Rc<SocketState>),
        metrics: Arc<Metrics>,
    ) -> io::Result<()> {
        self.note_missing(&chain);
        let mut lists = self.lists.subscribe();
        loop {
            let revocation_status = lists.borrow_and_update().revocation_status(&chain);
            let (why, refused) = match revocation_status {
                RevocationStatus::Good => break,
                RevocationStatus::Revoked => {
                    ("the certificate of the client is revoked", &metrics.refused_revoked)
                }
                RevocationStatus::NoList => (
                    "there is no complete revocation list for the certificate of the client or of its CA",
                    &metrics.refused_without_crl,
                ),
                RevocationStatus::Fetch(source) => {
                    self.wanted.lock().insert(source);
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
                    socket.is_revoked.set(true);
                    io.close();
                }
            }
        });
        Ok(())
    }
}
