//! Reports which clients are connected to this node, to correct a stale session directory. The
//! cluster marks the clients of a long-unreachable node as disconnected, and a node that crashed
//! could not report which of its connections ended.

use std::sync::Arc;

use spanmq_state::Epoch;
use spanmq_state::region::Departure;

use super::BrokerHandle;
use super::home::HomeHandle;
use crate::ports::UNCLAIMED;
use crate::worker::Worker;
use crate::worker::directory::sync_presence;
use crate::worker::handlers::{directory, suspension};
use crate::worker::home::Home;
use crate::worker::mail::SlotKey;
use crate::worker::partition::Countdown;
use crate::worker::slot::Slot;
use crate::worker::throttle::read_rest;

impl BrokerHandle {
    /// Returns, for each client, which of its expiry and will timers still run on this node. The
    /// session's own node measures the time since the disconnect, as other clocks may be wrong.
    pub async fn countdowns(&self, clients: Vec<(Arc<str>, Epoch)>) -> Vec<Countdown> {
        let mut all = vec![Countdown::default(); clients.len()];
        let clients = Arc::new(clients);
        let found = self.collect(move |partition| {
            let here = clients.iter().enumerate();
            let here =
                here.filter_map(|(at, (id, epoch))| Some((at, partition.countdown(id, *epoch)?)));
            here.collect()
        });
        for (at, countdown) in found.await {
            if let Some(known) = all.get_mut(at) {
                known.session |= countdown.session;
                known.will |= countdown.will;
            }
        }
        all
    }
}

impl HomeHandle {
    /// The connected clients, with the epochs of their sessions.
    pub async fn connected(&self) -> Vec<(Arc<str>, Epoch)> {
        self.epochs(|slot| slot.conn.is_some()).await
    }

    /// Whether the client is connected to this node under `epoch`. Waits for a CONNECT in progress.
    pub async fn is_connected(&self, client_id: &Arc<str>, epoch: Epoch) -> bool {
        let home = self.home();
        let _claim = home.clients.claim(client_id.clone()).await;
        is_connected(home, client_id, epoch).await
    }

    /// Registers a live connection again after the directory has marked it as ended, including its
    /// subscriptions if the directory dropped those. If the client has connected to another node in
    /// the meantime, the local connection is closed instead.
    pub async fn confirm_presence(&self, client_id: Arc<str>, epoch: Epoch) {
        let home = self.home();
        let _claim = home.clients.claim(client_id.clone()).await;
        sync_presence(home, client_id, epoch).await;
    }

    /// Registers a recovered session whose claim the directory has lost.
    pub async fn register_recovered(&self, client_id: Arc<str>) {
        let home = self.home();
        let _claim = home.clients.claim(client_id.clone()).await;
        if crate::worker::unlisted::register_recovered(home, client_id.clone()).await.is_none() {
            tracing::warn!(%client_id, "a recovered session could not be registered again");
        }
    }

    /// Whether the home has a session for `client_id`.
    #[must_use]
    pub fn has_session(&self, client_id: &str) -> bool {
        self.home().clients.place(client_id).is_some()
    }

    /// Like [`Self::has_session`], but also true while a CONNECT of this client is in progress.
    #[must_use]
    pub fn may_have_session(&self, client_id: &str) -> bool {
        self.home().clients.is_in_use(client_id)
    }

    /// Whether the home has any session, persistent or not, or still passes on the queue of an ended one.
    #[must_use]
    pub fn has_sessions(&self) -> bool {
        !self.home().clients.is_empty() || self.has_leftovers()
    }

    /// Whether the home's journal has messages of an ended group member that no other member has yet.
    #[must_use]
    pub fn has_leftovers(&self) -> bool {
        Arc::strong_count(&self.home().leftovers) > 1
    }

    /// Removes the local copy of a session from memory and the store, if it is older than `epoch`.
    /// Waits for a CONNECT in progress, which may already hold an older epoch.
    pub async fn forget_session(&self, client_id: Arc<str>, epoch: Epoch) {
        let home = self.home();
        let _claim = home.clients.claim(client_id.clone()).await;
        forget(home, client_id, epoch, Worker::forget_older).await;
    }

    /// Like [`Self::forget_session`], if the claim `epoch` was made while nobody served this home.
    pub async fn forget_replaced(&self, client_id: Arc<str>, epoch: Epoch) {
        let home = self.home();
        let _claim = home.clients.claim(client_id.clone()).await;
        forget(home, client_id, epoch, Worker::forget_replaced).await;
    }

    /// Removes the local copy of a session that ended under `epoch`. The session is kept if the
    /// client has since connected without a directory entry, as it can in a single-node cluster;
    /// such a connection has no epoch to compare.
    pub async fn session_ended(&self, client_id: Arc<str>, epoch: Epoch) {
        let home = self.home();
        let _claim = home.clients.claim(client_id.clone()).await;
        if !is_connected(home, &client_id, UNCLAIMED).await {
            forget(home, client_id, epoch.saturating_add(1), Worker::forget_ended).await;
        }
    }

    /// Closes the connection `epoch` of a client that has left for another region. Waits for a CONNECT
    /// in progress.
    pub async fn depart(&self, client_id: Arc<str>, epoch: Epoch, departure: Departure) {
        let home = self.home();
        let _claim = home.clients.claim(client_id.clone()).await;
        read_rest(home, &client_id, epoch.saturating_add(1)).await;
        home.ask_session(&client_id, move |worker, key| worker.depart(key, epoch, &departure))
            .await;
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

    /// Applies the rule changes that recovered sessions have missed, and proposes the subscription
    /// changes that their former primary could not store in the directory. Call it after a read barrier.
    pub async fn repair_recovered_subscriptions(&self) {
        self.home().shared.ports.authorize.catch_up().await;
        self.home()
            .visit(|worker, key| {
                worker.homes.slot(key)?.recovered.then(|| {
                    worker.handle(key, |cx| {
                        suspension::restore(cx);
                        directory::compare_subscriptions(cx);
                        suspension::recheck_recovered(cx);
                    })
                })
            })
            .await;
    }

    async fn epochs(&self, wanted: fn(&Slot) -> bool) -> Vec<(Arc<str>, Epoch)> {
        let epoch = move |worker: &mut Worker, key| {
            let slot =
                worker.homes.slot(key).filter(|slot| !slot.is_sessionless() && wanted(slot))?;
            Some((slot.client.client_id.clone(), slot.session.meta().epoch))
        };
        self.home().visit(epoch).await
    }

    /// When this node began to serve the home's sessions, in milliseconds on the clock
    /// that measures session expiry.
    #[must_use]
    pub fn serves_since_ms(&self) -> u64 {
        self.home().serves_since_ms.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether this node is currently publishing the will of this connection, and will report its
    /// completion to the directory.
    #[must_use]
    pub fn publishes_will(&self, client_id: &Arc<str>, epoch: Epoch) -> bool {
        self.home().wills.contains(client_id.clone(), epoch)
    }

    /// Whether, since the last call, a CONNECT with a will has failed after its claim was proposed, or
    /// the date of a will was not committed. The directory may then list a connection that does not
    /// exist.
    #[must_use]
    pub fn take_stale_wills(&self) -> bool {
        self.home().wills.take_stale()
    }
}

/// Ends a session if it is older than `epoch`. The caller must hold the lock on the client ID.
async fn forget(
    home: &Home,
    client_id: Arc<str>,
    epoch: Epoch,
    end: fn(&mut Worker, SlotKey, Epoch),
) {
    read_rest(home, &client_id, epoch).await;
    home.ask_session(&client_id, move |worker, key| end(worker, key, epoch)).await;
}

async fn is_connected(home: &Home, client_id: &Arc<str>, epoch: Epoch) -> bool {
    let is_connected = move |worker: &mut Worker, key| {
        worker.homes.slot(key).is_some_and(|it| it.is_connected_as(epoch))
    };
    home.ask_session(client_id, is_connected).await == Some(true)
}
