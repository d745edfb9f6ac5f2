//! A circuit breaker that the connections of one link on this node share.
//!
//! While the server is unreachable, one connection attempts to connect and the others wait for its
//! result. Otherwise a thousand links to dead addresses would make ten thousand attempts a second,
//! and delay all links on the shared thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use spanmq_link_protocol::reason::Reason;
use tokio::sync::{Mutex, MutexGuard};

/// For this long after a failed connection attempt, the link's other connections fail with the same
/// reason instead of trying themselves. Shorter than the reconnect delay.
const FRESH: Duration = Duration::from_millis(700);

/// Whether the server of a link can be reached.
#[derive(Debug, Default)]
pub(crate) struct Breaker {
    is_up: AtomicBool,
    /// When and why the last attempt failed. The connection that is making an attempt holds the
    /// lock.
    last: Mutex<Option<(Instant, Reason)>>,
}

impl Breaker {
    /// Waits until this connection may attempt to connect. Returns `None` if the server is up, in
    /// which case no permit is needed.
    ///
    /// # Errors
    /// The reason for which another connection's attempt has just failed.
    pub(super) async fn permit(&self) -> Result<Option<Permit<'_>>, Reason> {
        if self.is_up.load(Ordering::Acquire) {
            return Ok(None);
        }
        let last = self.last.lock().await;
        if self.is_up.load(Ordering::Acquire) {
            return Ok(None);
        }
        match &*last {
            Some((at, reason)) if at.elapsed() < FRESH => Err(reason.clone()),
            _ => Ok(Some(Permit { is_up: &self.is_up, last })),
        }
    }

    /// Marks the server as unreachable, so that further attempts need a permit.
    pub(super) fn trip(&self) {
        self.is_up.store(false, Ordering::Release);
    }
}

/// The exclusive right to attempt a connection. Dropping it lets the next waiting connection try.
pub(super) struct Permit<'a> {
    is_up: &'a AtomicBool,
    last: MutexGuard<'a, Option<(Instant, Reason)>>,
}

impl Permit<'_> {
    pub(super) fn succeeded(mut self) {
        *self.last = None;
        self.is_up.store(true, Ordering::Release);
    }

    pub(super) fn failed(mut self, reason: &Reason) {
        *self.last = Some((Instant::now(), reason.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use spanmq_link_protocol::reason::ReasonWord;

    #[tokio::test]
    async fn connections_waiting_on_the_breaker_fail_with_the_reason_of_the_failed_attempt() {
        let breaker = Breaker::default();
        let permit = breaker.permit().await.unwrap().unwrap();
        let (other, ()) = tokio::join!(breaker.permit(), async {
            permit.failed(&ReasonWord::ConnectionRefused.into());
        });
        assert_eq!(other.err().map(|reason| reason.word), Some(ReasonWord::ConnectionRefused));
    }

    #[tokio::test]
    async fn after_a_successful_connect_all_connections_may_connect_until_the_breaker_trips() {
        let breaker = Breaker::default();
        let permit = breaker.permit().await.unwrap().unwrap();
        let (other, ()) = tokio::join!(breaker.permit(), async { permit.succeeded() });
        assert!(other.unwrap().is_none());
        assert!(breaker.permit().await.unwrap().is_none());
        breaker.trip();
        assert!(breaker.permit().await.unwrap().is_some());
    }

    #[tokio::test]
    async fn abandoned_connect_attempt_lets_the_next_waiting_connection_try() {
        let breaker = Breaker::default();
        drop(breaker.permit().await.unwrap());
        assert!(breaker.permit().await.unwrap().is_some());
    }
}
