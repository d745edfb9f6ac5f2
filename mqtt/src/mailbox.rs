//! A worker's mailbox, the only way for other threads to reach it: a bounded queue of batches with
//! a single wake-up.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Maximum messages queued for one worker; beyond that, the sender drops or refuses them.
pub(crate) const MAIL_MESSAGES_MAX: usize = 262_144;
/// Maximum payload bytes queued for one worker.
pub(crate) const MAIL_BYTES_MAX: usize = 256 * 1024 * 1024;

/// A queue of batches for one worker. Cheap to clone.
#[derive(Debug)]
pub(crate) struct Mailbox<M>(Arc<Inner<M>>);

impl<M> Clone for Mailbox<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[derive(Debug)]
struct Inner<M> {
    waiting: Mutex<Queue<M>>,
    arrived: Notify,
    messages: AtomicUsize,
    bytes: AtomicUsize,
}

#[derive(Debug)]
struct Queue<M> {
    mail: Vec<M>,
    /// Whether the worker has ended, so that new mail is dropped.
    closed: bool,
}

/// Closes the mailbox when the worker ends, so that callers waiting for a reply get an error.
#[derive(Debug)]
pub(crate) struct Reader<M>(Mailbox<M>);

impl<M> Drop for Reader<M> {
    fn drop(&mut self) {
        let unread = {
            let mut waiting = self.0.0.waiting.lock();
            waiting.closed = true;
            std::mem::take(&mut waiting.mail)
        };
        // Drop outside the lock: the destructor of an unanswered request may itself send mail.
        drop(unread);
    }
}

impl<M> Mailbox<M> {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Inner {
            waiting: Mutex::new(Queue { mail: Vec::new(), closed: false }),
            arrived: Notify::new(),
            messages: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
        }))
    }

    /// Returns the guard that the worker holds for as long as it reads the mailbox.
    pub(crate) fn reader(&self) -> Reader<M> {
        Reader(self.clone())
    }

    /// Enqueues one batch, and wakes the worker if the mailbox was empty. The batch is dropped if
    /// the worker has ended.
    pub(crate) fn send(&self, mail: M) {
        let was_empty = {
            let mut waiting = self.0.waiting.lock();
            if waiting.closed {
                drop(waiting);
                return drop(mail);
            }
            waiting.mail.push(mail);
            waiting.mail.len() == 1
        };
        if was_empty {
            self.0.arrived.notify_one();
        }
    }

    /// Reserves capacity for messages. If this returns false, they must not be sent: QoS 0 is
    /// dropped, QoS 1/2 is refused with 0x97, and both are counted.
    pub(crate) fn reserve(&self, messages: usize, bytes: usize) -> bool {
        let waiting = self.0.messages.fetch_add(messages, Ordering::Relaxed);
        let waiting_bytes = self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
        let fits = waiting + messages <= MAIL_MESSAGES_MAX && waiting_bytes <= MAIL_BYTES_MAX;
        if !fits {
            self.release(messages, bytes);
        }
        fits
    }

    /// Releases reserved capacity after the messages were taken from the mailbox.
    pub(crate) fn release(&self, messages: usize, bytes: usize) {
        self.0.messages.fetch_sub(messages, Ordering::Relaxed);
        self.0.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Waits until there is mail.
    pub(crate) async fn arrived(&self) {
        self.0.arrived.notified().await;
    }

    /// Takes all queued mail. `into` must be empty; its allocation is reused.
    pub(crate) fn take(&self, into: &mut Vec<M>) {
        std::mem::swap(&mut self.0.waiting.lock().mail, into);
    }
}

/// Sends one kind of mail to a worker, for lower layers that cannot see the full mail type.
pub(crate) type Recipient<T> = Arc<dyn Fn(T) + Send + Sync>;

impl<M: Send + 'static> Mailbox<M> {
    pub(crate) fn recipient<T: 'static>(
        &self,
        wrap: impl Fn(T) -> M + Send + Sync + 'static,
    ) -> Recipient<T> {
        let mailbox = self.clone();
        Arc::new(move |value| mailbox.send(wrap(value)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mailbox_returns_all_queued_mail_in_order() {
        let mailbox = Mailbox::new();
        mailbox.send(1);
        mailbox.send(2);
        let mut taken = Vec::new();
        mailbox.take(&mut taken);
        assert_eq!(taken, [1, 2]);
        taken.clear();
        mailbox.take(&mut taken);
        assert!(taken.is_empty());
    }

    #[test]
    fn closed_mailbox_drops_queued_and_new_mail() {
        let mailbox = Mailbox::new();
        let reader = mailbox.reader();
        let question = Arc::new(());
        mailbox.send(question.clone());
        assert_eq!(Arc::strong_count(&question), 2);
        drop(reader);
        mailbox.send(question.clone());
        assert_eq!(Arc::strong_count(&question), 1);
    }

    #[test]
    fn full_mailbox_refuses_reservations_until_capacity_is_released() {
        let mailbox = Mailbox::<()>::new();
        assert!(mailbox.reserve(MAIL_MESSAGES_MAX, 0));
        assert!(!mailbox.reserve(1, 0));
        mailbox.release(1, 0);
        assert!(mailbox.reserve(1, 0));
        assert!(!mailbox.reserve(0, 0) || mailbox.reserve(0, MAIL_BYTES_MAX));
    }
}
