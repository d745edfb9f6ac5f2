//! Drains a node before maintenance (MQTT 5.0 §4.13): new clients are refused, and connected ones
//! are redirected to another server at a limited rate. The node's homes move once
//! its clients have disconnected.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::BrokerHandle;
use crate::mailbox::Mailbox;
use crate::worker::mail::Mail;
use crate::worker::{Close, CloseReason, Worker, ask};

/// A drain disconnects its clients in up to this many portions a second.
const PORTIONS_PER_SECOND: u32 = 10;

impl BrokerHandle {
    /// Whether a drain has begun.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.shared().drain.announced.load(Ordering::Acquire) != 0
    }

    /// Whether a drain has begun but is in its initial wait, during which clients are accepted.
    #[must_use]
    pub fn is_drain_waiting(&self) -> bool {
        self.is_draining() && !self.shared().drain.is_on()
    }

    /// Starts a drain: new clients are refused after `wait`. The future then disconnects about
    /// `per_second` clients per second, until none is left, another drain replaces this one, or
    /// [`BrokerHandle::end_drain`] is called. MQTT 5.0 clients get `redirect_to` as Server Reference.
    pub fn drain(
        &self,
        redirect_to: Option<Arc<str>>,
        per_second: u32,
        wait: Duration,
    ) -> impl Future<Output = ()> + use<> {
        let (broker, drain) = (self.clone(), self.shared().drain.clone());
        *drain.reference.lock() = redirect_to;
        drain.done.store(false, Ordering::Release);
        let number = drain.count.fetch_add(1, Ordering::AcqRel) + 1;
        drain.announced.store(number, Ordering::Release);
        let is_on = drain.on.fetch_or(wait.is_zero(), Ordering::AcqRel) || wait.is_zero();
        async move {
            if !is_on {
                tokio::time::sleep(wait).await;
            }
            if drain.is_current(number) {
                drain.on.store(true, Ordering::Release);
                broker.redirect_all(number, per_second.max(1)).await;
            }
        }
    }

    async fn redirect_all(self, number: u64, per_second: u32) {
        let (shared, portion) = (self.shared(), per_second.div_ceil(PORTIONS_PER_SECOND));
        loop {
            let mut redirected = 0;
            for mailbox in &shared.workers {
                redirected +=
                    redirect_clients(mailbox, number, portion as usize - redirected).await;
            }
            if redirected == 0 {
                shared.ports.propose.flush_deferred().await;
            }
            if !shared.drain.is_current(number) {
                return;
            }
            if redirected == 0 {
                return shared.drain.done.store(true, Ordering::Release);
            }
            tokio::time::sleep(Duration::from_secs(portion.into()) / per_second).await;
        }
    }

    /// Whether a drain has disconnected all clients, so that homes can move to other nodes.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.is_draining() && self.shared().drain.done.load(Ordering::Acquire)
    }

    /// Begins a shutdown: accepts no more connections, and closes those that this node relays.
    /// Sends the deferred commands now, because the other members may be stopping too.
    pub async fn stop_accepting(&self) {
        let close = self.shared().stop.begin(Close::shutdown());
        self.ask_all(move |worker| worker.relayed.close(usize::MAX, close)).await;
        self.shared().ports.propose.flush_deferred().await;
    }

    /// Disconnects all clients, also those that it relays, because this node is cut off from the
    /// cluster. Returns their number. It sends no DISCONNECT, for the reason given at `Close::moved`.
    pub async fn disconnect_isolated(&self) -> usize {
        let disconnect = |worker: &mut Worker| {
            worker.cx.begin();
            let (keys, close) = (worker.homes.connected(), Close::reason(CloseReason::Isolated));
            worker.close_all(&keys, close);
            worker.flush();
            keys.len() + worker.relayed.close(usize::MAX, close)
        };
        self.ask_all(disconnect).await.into_iter().sum()
    }

    /// Ends the drain, so that clients are accepted again.
    pub fn end_drain(&self) {
        let drain = &self.shared().drain;
        drain.announced.store(0, Ordering::Release);
        drain.on.store(false, Ordering::Release);
    }
}

/// Redirects up to `count` of a worker's clients to another server (0x9C), keeping their sessions.
/// Returns how many it redirected: none if the drain with this `number` is over.
async fn redirect_clients(mailbox: &Mailbox<Mail>, number: u64, count: usize) -> usize {
    let redirect = move |worker: &mut Worker| {
        if !worker.cx.shared.drain.is_current(number) {
            return 0;
        }
        worker.cx.begin();
        // A client that another node relays here stays connected until its whole home moves.
        let mut keys = worker.homes.connected_directly();
        keys.truncate(count);
        let redirected = keys.len() + worker.relayed.close(count - keys.len(), Close::elsewhere());
        worker.close_all(&keys, Close::elsewhere());
        worker.flush();
        redirected
    };
    ask(mailbox, redirect).await.unwrap_or(0)
}
