//! Which clients are connected here, for a directory that may have lost count: the cluster ends the
//! connections of a node that is out of reach for long, and a node that died could not say which of
//! its connections have ended.

use std::sync::Arc;

use spanmq_state::Epoch;

use super::BrokerHandle;
use crate::ports::UNCLAIMED;
use crate::worker::ask;
use crate::worker::directory::sync_presence;
use crate::worker::handover::owner::forget;
use crate::worker::presence::Countdown;
use crate::worker::slot::Slot;

impl BrokerHandle {
    /// Clients that are connected here, with the epochs of their sessions.
    pub async fn connected(&self) -> Vec<(Arc<str>, Epoch)> {
        self.ask_all(|worker| worker.connected()).await
    }

    /// What still runs here of each of these. Their node measures the time since they have gone; the
    /// clock of another may be wrong.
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

    /// Whether a client is connected here under this epoch. Waits for a CONNECT that is under way.
    pub async fn is_connected(&self, client_id: &Arc<str>, epoch: Epoch) -> bool {
        let shared = &self.shared();
        let _claim = shared.clients.claim(client_id.clone()).await;
        let Some(place) = shared.clients.place(client_id) else { return false };
        let (mailbox, name) = (&shared.workers[usize::from(place.worker)], client_id.clone());
        ask(mailbox, move |worker| worker.presence(&name, epoch).is_some()).await.unwrap_or(false)
    }

    /// The directory believes that this client's connection has ended: it is told that it lives, and
    /// what the session wants if that was forgotten too. A client that is connected elsewhere by now
    /// is closed here.
    pub async fn confirm_presence(&self, client_id: Arc<str>, epoch: Epoch) {
        let shared = &self.shared();
        let _claim = shared.clients.claim(client_id.clone()).await;
        sync_presence(shared, client_id, epoch).await;
    }

    /// Whether this instance has a session of the client.
    #[must_use]
    pub fn has_session(&self, client_id: &str) -> bool {
        self.shared().clients.place(client_id).is_some()
    }

    /// The session is installed elsewhere (`goes_on`) or has ended: what this node has of it, if
    /// it is older than `epoch`, goes, in memory and in the store.
    pub async fn forget_session(&self, client_id: Arc<str>, epoch: Epoch, goes_on: bool) {
        let shared = &self.shared();
        if shared.clients.place(&client_id).is_none() {
            return;
        }
        let _claim = shared.clients.claim(client_id.clone()).await;
        forget(shared, &client_id, epoch, goes_on, false).await;
    }

    /// The session of `epoch` has ended, and what this node has of it goes. Not a connection that has
    /// come since: a node without others keeps it to itself, so it has no epoch to compare.
    pub async fn session_ended(&self, client_id: Arc<str>, epoch: Epoch) {
        let shared = &self.shared();
        let _claim = shared.clients.claim(client_id.clone()).await;
        let Some(place) = shared.clients.place(&client_id) else { return };
        let (mailbox, name) = (&shared.workers[usize::from(place.worker)], client_id.clone());
        let new = ask(mailbox, move |worker| worker.presence(&name, UNCLAIMED).is_some()).await;
        if new != Some(true) {
            forget(shared, &client_id, epoch.saturating_add(1), false, false).await;
        }
    }

    /// The sessions here with their epochs, to be compared with the directory.
    pub async fn held_sessions(&self) -> Vec<(Arc<str>, Epoch)> {
        self.epochs(|slot| slot.buffer.is_none()).await
    }

    /// Sessions of an earlier run whose clients have not come back yet, with their epochs. Those that
    /// the directory does not know have ended meanwhile, and are to be forgotten.
    pub async fn recovered_sessions(&self) -> Vec<(Arc<str>, Epoch)> {
        self.epochs(|slot| slot.recovered && slot.conn.is_none()).await
    }

    async fn epochs(&self, wanted: fn(&Slot) -> bool) -> Vec<(Arc<str>, Epoch)> {
        let mut all = Vec::new();
        for mailbox in &self.all_workers() {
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

    /// When this instance began to serve its home, by the expiry clock.
    #[must_use]
    pub fn serves_since_ms(&self) -> u64 {
        self.shared().serves_since_ms.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether this node publishes the will of a connection at this moment, and will tell the
    /// directory when it is out.
    #[must_use]
    pub fn publishes_will(&self, client_id: &Arc<str>, epoch: Epoch) -> bool {
        self.shared().wills.0.lock().contains(&(client_id.clone(), epoch))
    }
}
