//! Orders the requests that wait for a connection to an HTTP auth service.
//!
//! They are served oldest first. But once a request leaves unserved, because its client gave up or
//! it waited too long, the oldest that remains would get its response too late as well. So the
//! newest goes first until no request has left for a while. If the oldest is *patient*, it still gets every
//! second turn, because connected clients that ask again and again would starve it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_clock::Instant;
use tokio::sync::oneshot;

/// How long the newest request goes first after one has left unserved.
const NEWEST_FIRST: Duration = Duration::from_secs(5);

/// Limits the number of concurrent requests. The caller limits how many wait.
pub(super) struct Queue(Arc<Mutex<Order<oneshot::Sender<()>>>>);

/// A request's place in the queue, and later its permission to run. Dropping it frees either.
pub(super) struct Turn {
    order: Arc<Mutex<Order<oneshot::Sender<()>>>>,
    number: u64,
}

impl Queue {
    pub(super) fn new(concurrency: usize) -> Self {
        Self(Arc::new(Mutex::new(Order::new(concurrency))))
    }

    /// Waits until the request may run. Cancel safe.
    pub(super) async fn turn(&self, is_patient: bool) -> Turn {
        let (wake, woken) = oneshot::channel();
        let (number, may_run) = self.0.lock().enter(wake, is_patient);
        let turn = Turn { order: self.0.clone(), number };
        if !may_run {
            woken.await.ok();
        }
        turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let next = self.order.lock().leave(Instant::now(), self.number);
        if let Some(wake) = next {
            // If that request has just been cancelled, its own `Turn` wakes the next one.
            wake.send(()).ok();
        }
    }
}

/// The decisions of a [`Queue`]. Pure.
struct Order<T> {
    free: usize,
    entered: u64,
    /// Each with whether it is patient.
    waiting: BTreeMap<u64, (T, bool)>,
    newest_first_until: Option<Instant>,
    /// Whether the last turn went to the newest.
    has_overtaken: bool,
}

impl<T> Order<T> {
    fn new(concurrency: usize) -> Self {
        Self {
            free: concurrency,
            entered: 0,
            waiting: BTreeMap::new(),
            newest_first_until: None,
            has_overtaken: false,
        }
    }

    /// Returns the request's number, and whether it may run at once.
    fn enter(&mut self, request: T, is_patient: bool) -> (u64, bool) {
        self.entered += 1;
        let may_run = self.free > 0;
        if may_run {
            self.free -= 1;
        } else {
            self.waiting.insert(self.entered, (request, is_patient));
        }
        (self.entered, may_run)
    }

    /// Removes a waiting or running request. Returns the request that may run in its place.
    fn leave(&mut self, now: Instant, number: u64) -> Option<T> {
        if self.waiting.remove(&number).is_some() {
            self.newest_first_until = Some(now + NEWEST_FIRST);
            return None;
        }
        let is_newest_first = self.newest_first_until.is_some_and(|until| now < until);
        let is_owed = self.has_overtaken && self.waiting.first_key_value().is_some_and(|it| it.1.1);
        self.has_overtaken = is_newest_first && !is_owed;
        let next =
            if self.has_overtaken { self.waiting.pop_last() } else { self.waiting.pop_first() };
        self.free += usize::from(next.is_none());
        next.map(|(_, (request, _))| request)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn oldest_goes_first_except_for_a_while_after_a_request_has_left() {
        let at = |ms| Instant::BOOT + Duration::from_millis(ms);
        let mut order = Order::new(1);
        for number in 1..=6 {
            assert_eq!(order.enter(number, false), (number, number == 1));
        }
        assert_eq!(order.leave(at(0), 1), Some(2));
        assert_eq!(order.leave(at(0), 3), None, "a waiting request frees no connection");
        assert_eq!(order.leave(at(4_999), 2), Some(6));
        assert_eq!(order.leave(at(5_000), 6), Some(4));
        assert_eq!(order.leave(at(5_000), 4), Some(5));
        assert_eq!(order.leave(at(5_000), 5), None);
        assert_eq!([7, 8].map(|it| order.enter(it, false)), [(7, true), (8, false)]);
    }

    #[test]
    fn patient_requests_get_every_second_turn() {
        let (mut order, now) = (Order::new(1), Instant::BOOT);
        (1..=7).for_each(|number| _ = order.enter(number, true));
        order.leave(now, 2);
        let served = std::iter::successors(Some(1), |running| order.leave(now, *running));
        assert_eq!(Vec::from_iter(served), [1, 7, 3, 6, 4, 5]);
    }

    #[test]
    fn cancelled_requests_reverse_the_order_and_lose_no_turn() {
        fn poll(request: &mut Pin<Box<impl Future<Output = Turn>>>) -> Poll<Turn> {
            request.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        }
        let queue = Queue::new(1);
        let running = poll(&mut Box::pin(queue.turn(false)));
        let [oldest, mut older, newest] = [(); 3].map(|()| {
            let mut request = Box::pin(queue.turn(false));
            assert!(poll(&mut request).is_pending());
            request
        });
        drop(oldest);
        // Keep the order reversed however slowly this test runs.
        *queue.0.lock().newest_first_until.as_mut().unwrap() += Duration::from_hours(1);
        drop(running);
        assert!(poll(&mut older).is_pending());
        // It was woken, but is cancelled before it runs.
        drop(newest);
        assert!(poll(&mut older).is_ready());
        assert_eq!(queue.0.lock().free, 1);
    }
}
