//! The end of a home's queue that the workers hold. A batch skips the queue's task if it can
//! ([`Outbound`]).

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use spanmq_mqtt::metrics::Counter;
use spanmq_mqtt::ports::{BUSY, Done, Outcome, Outcomes};
use tokio::sync::mpsc;

use super::batch::Batch;
use super::outbound::Outbound;

/// What a worker gives to the task of a queue.
pub(super) enum Request {
    Send(Batch),
    /// Answer once the queue is empty.
    WhenDrained(Done<()>),
}

pub(super) struct QueueHandle {
    queue: mpsc::Sender<Request>,
    /// Counts the messages that the full queue refuses.
    refused: Arc<Counter>,
    /// Set while no batch waits for the queue's task, so that a worker may try to send its own.
    wire: Mutex<Weak<Outbound>>,
}

impl QueueHandle {
    pub(super) fn new(queue: mpsc::Sender<Request>, refused: Arc<Counter>) -> Self {
        Self { queue, refused, wire: Mutex::default() }
    }

    /// Takes the batch of one worker's tick.
    pub(super) fn send(&self, mut batch: Batch) {
        let outbound = self.wire.lock().upgrade();
        if let Some(outbound) = outbound {
            let Err(unsent) = outbound.try_send(batch) else { return };
            batch = unsent;
        }
        if let Err(Request::Send(batch)) = self.request(Request::Send(batch)) {
            self.refused.add(batch.messages() as u64);
            batch.done.answer(Outcomes::All(Outcome::Refused(BUSY)));
        }
    }

    /// Passes a request to the queue's task, or returns it if too many are waiting.
    pub(super) fn request(&self, request: Request) -> Result<(), Request> {
        let mut wire = self.wire.lock();
        *wire = Weak::new();
        self.queue.try_send(request).map_err(mpsc::error::TrySendError::into_inner)
    }

    /// Whether the queue's task has ended with its home.
    pub(super) fn has_ended(&self) -> bool {
        self.queue.is_closed()
    }

    /// Lets workers send by themselves, unless they would overtake a batch in the queue's `channel`.
    pub(super) fn open_wire(&self, outbound: &Arc<Outbound>, channel: &mpsc::Receiver<Request>) {
        let mut wire = self.wire.lock();
        if channel.is_empty() {
            *wire = Arc::downgrade(outbound);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use spanmq_forward::{Event, Frame, Item, Limits, Sender};
    use spanmq_port::{WireInbound, WireSession};

    use super::*;
    use crate::peers::batch::Entry;

    /// A handle whose queue is connected. The test plays the queue's task.
    struct Connected {
        handle: Arc<QueueHandle>,
        channel: mpsc::Receiver<Request>,
        outbound: Arc<Outbound>,
        session: WireSession,
        peer: WireInbound,
    }

    impl Connected {
        fn new() -> Self {
            let ((queue, channel), (session, peer)) = (mpsc::channel(8), WireSession::local());
            let outbound = Outbound::new(Sender::new(Limits::default(), 1), 7, Arc::default());
            outbound.machine().handle(Instant::now(), Event::Up);
            let handle = Arc::new(QueueHandle::new(queue, Arc::default()));
            let connected = Self { handle, channel, outbound, session, peer };
            connected.lend();
            connected
        }

        fn lend(&self) {
            self.outbound.lend(self.session.tx());
            self.handle.open_wire(&self.outbound, &self.channel);
        }

        /// Sends one message of this size. Returns how many batches then wait for the task.
        fn send(&self, bytes: usize) -> usize {
            let item =
                Item { message: vec![1; bytes].into(), acknowledged: true, ..Item::default() };
            let entries = vec![Entry { item, elsewhere: false, from_link: false }];
            self.handle.send(Batch { entries, done: Done::ignore() });
            self.channel.len()
        }
    }

    #[tokio::test]
    async fn worker_sends_a_small_batch_itself_and_the_queue_keeps_it_until_it_is_answered() {
        let mut queue = Connected::new();
        assert_eq!(queue.send(64), 0);
        let frame = Frame::decode(&queue.peer.recv().await.unwrap().body).unwrap();
        assert!(matches!(frame, Frame::Items { stream: 7, items } if items[0].sequence == 1));
        assert_eq!(queue.outbound.machine().stats().waiting, 1);
    }

    #[tokio::test]
    async fn worker_handles_an_answer_only_if_that_needs_nothing_from_the_task() {
        let answer = |outcome| {
            let answers = Frame::Answers { stream: 7, outcomes: vec![(1..2, outcome)] };
            answers.encode().into()
        };
        let queue = Connected::new();
        queue.send(64);
        assert!(!queue.outbound.try_answer(&answer(Outcome::Refused(BUSY))));
        assert_eq!(queue.outbound.machine().stats().waiting, 1);
        assert!(!queue.outbound.try_answer(&answer(Outcome::Held)), "the task has the wire");
        queue.lend();
        assert!(queue.outbound.try_answer(&answer(Outcome::Held)));
        assert_eq!(queue.outbound.machine().stats().waiting, 0);

        queue.lend();
        queue.send(64);
        queue
            .outbound
            .machine()
            .handle(Instant::now() + Limits::default().spool_delay, Event::Tick);
        queue.lend();
        let spooled = Frame::Answers { stream: 7, outcomes: vec![(2..3, Outcome::Held)] };
        assert!(!queue.outbound.try_answer(&spooled.encode().into()));
    }

    #[tokio::test]
    async fn small_batch_does_not_overtake_a_large_one_that_waits_for_the_task() {
        let mut queue = Connected::new();
        assert_eq!((queue.send(100_000), queue.send(64)), (1, 2));
        queue.lend();
        assert_eq!(queue.send(64), 3);
        let _taken = Vec::from_iter(std::iter::from_fn(|| queue.channel.try_recv().ok()));
        assert_eq!(queue.send(64), 1, "the task has taken the others, but not sent them");
    }

    #[tokio::test]
    async fn worker_does_not_overtake_messages_that_the_task_is_about_to_resend() {
        let mut queue = Connected::new();
        queue.send(64);
        queue.peer.recv().await.unwrap();
        let resends = queue.outbound.machine().handle(Instant::now(), Event::Up);
        assert_eq!((resends.len(), queue.send(64)), (1, 1));
    }

    #[tokio::test]
    async fn worker_leaves_its_batch_to_the_task_if_the_wire_is_full_or_the_task_is_busy() {
        let queue = Connected::new();
        while queue.session.tx().try_send(0, "earlier".into()).is_ok() {}
        assert_eq!(queue.send(64), 1);

        let queue = Connected::new();
        let _locked = queue.outbound.machine();
        assert_eq!(queue.send(64), 1);
    }
}
