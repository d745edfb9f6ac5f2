//! A circuit breaker that the connections of one link on this node share.
//!
//! While nobody has got through, one of them tries and the others wait for what comes of it. Else a
//! thousand links to dead addresses made ten thousand connects a second, and the thread that makes
//! them was late for all links.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use spanmq_link_protocol::reason::Reason;
use tokio::sync::{Mutex, MutexGuard};

/// What one has found holds for the others so long: less than the pause between two attempts.
const FRESH: Duration = Duration::from_millis(700);

/// Whether the server of a link can be reached.
#[derive(Debug, Default)]
pub(crate) struct Breaker {
    is_up: AtomicBool,
    /// When and why the last attempt failed. Who tries holds the lock.
    last: Mutex<Option<(Instant, Reason)>>,
}

impl Breaker {
    /// Waits until this connection may try. None: the server is up, so all may try.
    ///
    /// # Errors
    /// Why another connection has just failed.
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

    /// A connection that took no permit did not get through either.
    pub(super) fn trip(&self) {
        self.is_up.store(false, Ordering::Release);
    }
}

/// The right to try. Dropping it passes it on.
pub(super) struct Permit<'a> {
    is_up: &'a AtomicBool,
    last: MutexGuard<'a, Option<(Instant, Reason)>>,
}

impl Permit<'_> {
    pub(super) fn got_through(mut self) {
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
    async fn one_tries_and_the_others_take_its_word() {
        let breaker = Breaker::default();
        let permit = breaker.permit().await.unwrap().unwrap();
        let (other, ()) = tokio::join!(breaker.permit(), async {
            permit.failed(&ReasonWord::ConnectionRefused.into());
        });
        assert_eq!(other.err().map(|reason| reason.word), Some(ReasonWord::ConnectionRefused));
    }

    #[tokio::test]
    async fn who_gets_through_opens_the_way_for_all_until_one_fails() {
        let breaker = Breaker::default();
        let permit = breaker.permit().await.unwrap().unwrap();
        let (other, ()) = tokio::join!(breaker.permit(), async { permit.got_through() });
        assert!(other.unwrap().is_none());
        assert!(breaker.permit().await.unwrap().is_none());
        breaker.trip();
        assert!(breaker.permit().await.unwrap().is_some());
    }

    #[tokio::test]
    async fn an_attempt_that_was_given_up_passes_the_turn_on() {
        let breaker = Breaker::default();
        drop(breaker.permit().await.unwrap());
        assert!(breaker.permit().await.unwrap().is_some());
    }
}
