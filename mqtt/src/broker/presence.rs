//! Reports which clients are connected to this node, to correct a stale session directory. The
//! cluster marks the clients of a long-unreachable node as disconnected, and a node that crashed
//! could not report which of its connections ended.

use std::sync::Arc;

use spanmq_state::Epoch;

use super::BrokerHandle;
use super::home::HomeHandle;
use crate::ports::UNCLAIMED;
use crate::worker::directory::sync_presence;
use crate::worker::presence::Countdown;
use crate::worker::shared::Shared;
use crate::worker::slot::Slot;
use crate::worker::throttle::read_rest;
use crate::worker::{ask, ask_all};

impl BrokerHandle {
    /// Returns, for each client, which of its expiry and will timers still run on this node. The
    /// session's own node measures the time since the disconnect, as other clocks may be wrong.
    pub async fn countdowns(&self, clients: Vec<(Arc<str>, Epoch)>) -> Vec<Countdown> {
        let mut all = vec![Countdown::default(); clients.len()];
        let clients = Arc::new(clients);
        let found = self.ask_all(move |worker| {
            let here = clients.iter().enumerate();
            let here =
                here.filter_map(|(at, (id, epoch))| Some((at, worker.countdown(id, *epoch)?)));
            here.collect()
        });
        for (at, countdown) in found.await {
            if let Some(known) = all.get_mut(at) {
                *known = countdown;
            }
        }
        all
    }
}

impl HomeHandle {
    /// The connected clients, with the epochs of their sessions.
    pub async fn connected(&self) -> Vec<(Arc<str>, Epoch)> {
        ask_all(&self.shared().workers, |worker| worker.connected()).await
    }

    /// Whether the client is connected to this node under `epoch`. Waits for a CONNECT in progress.
    pub async fn is_connected(&self, client_id: &Arc<str>, epoch: Epoch) -> bool {
        let shared = self.shared();
        let _claim = shared.clients.claim(client_id.clone()).await;
        let Some(place) = shared.clients.place(client_id) else { return false };
        let (mailbox, name) = (&shared.workers[usize::from(place.worker)], client_id.clone());
        ask(mailbox, move |worker| worker.presence(&name, epoch).is_some()).await.unwrap_or(false)
    }

    /// Registers a live connection again after the directory has marked it as ended, including its
    /// subscriptions if the directory dropped those. If the client has connected to another node in
    /// the meantime, the local connection is closed instead.
    pub async fn confirm_presence(&self, client_id: Arc<str>, epoch: Epoch) {
        let shared = self.shared();
        let _claim = shared.clients.claim(client_id.clone()).await;
        sync_presence(shared, client_id, epoch).await;
    }

    /// Registers a recovered session whose claim the directory has lost.
    pub async fn register_recovered(&self, client_id: Arc<str>) {
        let shared = self.shared();
        let _claim = shared.clients.claim(client_id.clone()).await;
        if crate::worker::unlisted::register_recovered(shared, client_id.clone()).await.is_none() {
            tracing::warn!(%client_id, "a recovered session could not be registered again");
        }
    }

    /// Whether this broker instance, which serves one home, has a session for `client_id`.
    #[must_use]
    pub fn has_session(&self, client_id: &str) -> bool {
        self.shared().clients.place(client_id).is_some()
    }

    /// Whether this broker instance has any session, persistent or not.
    #[must_use]
    pub fn has_sessions(&self) -> bool {
        !self.shared().clients.is_empty()
    }

    /// Removes the local copy of a session from memory and the store, if it is older than `epoch`.
    pub async fn forget_session(&self, client_id: Arc<str>, epoch: Epoch) {
        let shared = self.shared();
        if shared.clients.place(&client_id).is_none() {
            return;
        }
        let _claim = shared.clients.claim(client_id.clone()).await;
        read_rest(shared, &client_id, epoch).await;
        forget(shared, client_id, epoch).await;
    }

    /// Removes the local copy of a session that ended under `epoch`. The session is kept if the
    /// client has since connected without a directory entry, as it can in a single-node cluster;
    /// such a connection has no epoch to compare.
    pub async fn session_ended(&self, client_id: Arc<str>, epoch: Epoch) {
        let shared = self.shared();
        let _claim = shared.clients.claim(client_id.clone()).await;
        let Some(place) = shared.clients.place(&client_id) else { return };
        let (mailbox, name) = (&shared.workers[usize::from(place.worker)], client_id.clone());
        let new = ask(mailbox, move |worker| worker.presence(&name, UNCLAIMED).is_some()).await;
        if new != Some(true) {
            forget(shared, client_id, epoch.saturating_add(1)).await;
        }
    }

    /// The local sessions with their epochs, for comparison with the directory.
    pub async fn held_sessions(&self) -> Vec<(Arc<str>, Epoch)> {
        self.epochs(|slot| !slot.residence.is_expected()).await
    }

    /// Sessions recovered from an earlier run whose clients have not reconnected, with their
    /// epochs. Any that are missing from the directory have ended in the meantime and must be
    /// removed.
    pub async fn recovered_sessions(&self) -> Vec<(Arc<str>, Epoch)> {
        self.epochs(|slot| slot.recovered && slot.conn.is_none()).await
    }

    /// Proposes the subscription changes of recovered sessions that their former primary could not
    /// store in the directory. This node's copy of the directory must be up to date.
    pub async fn repair_recovered_subscriptions(&self) {
        for mailbox in &self.shared().workers {
            for page in 0.. {
                let repaired = ask(mailbox, move |it| it.repair_recovered_subscriptions(page));
                if repaired.await.flatten().is_none() {
                    break;
                }
            }
        }
    }

    async fn epochs(&self, wanted: fn(&Slot) -> bool) -> Vec<(Arc<str>, Epoch)> {
        let mut all = Vec::new();
        for mailbox in &self.shared().workers {
            let mut page = 0;
            while let Some(Some(some)) =
                ask(mailbox, move |worker| worker.epochs(page, wanted)).await
            {
                all.extend(some);
                page += 1;
            }
        }
        all
    }

    /// When this broker instance began to serve its home's sessions, in milliseconds on the clock
    /// that measures session expiry.
    #[must_use]
    pub fn serves_since_ms(&self) -> u64 {
        self.shared().serves_since_ms.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether this node is currently publishing the will of this connection, and will report its
    /// completion to the directory.
    #[must_use]
    pub fn publishes_will(&self, client_id: &Arc<str>, epoch: Epoch) -> bool {
        self.shared().wills.contains(client_id.clone(), epoch)
    }

    /// Whether, since the last call, a CONNECT with a will has failed after its claim was proposed, or
    /// the date of a will was not committed. The directory may then list a connection that does not
    /// exist.
    #[must_use]
    pub fn take_stale_wills(&self) -> bool {
        self.shared().wills.take_stale()
    }
}

/// Ends a session if it is older than `epoch`. The caller must hold the lock on the client ID.
async fn forget(shared: &Shared, client_id: Arc<str>, epoch: Epoch) {
    if let Some(place) = shared.clients.place(&client_id) {
        let mailbox = &shared.workers[usize::from(place.worker)];
        ask(mailbox, move |worker| worker.forget_older(place.key, epoch)).await;
    }
}
