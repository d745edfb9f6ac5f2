//! The entrance of a home's queue, and the short way around that queue to a home on this node.
//!
//! A batch that takes the short way goes straight to the home's worker, and is kept here until it is
//! answered. If the home leaves this node first, the batch enters the queue, like any other that the
//! former primary left unanswered. So does a batch for which the worker has no room. To keep the
//! order of messages, the short way opens only once the queue is empty, and new batches are held
//! back until then.
//!
//! A batch for a home on another node enters the queue, but skips its task if it can ([`Outbound`]).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use spanmq_mqtt::HomeHandle;
use spanmq_mqtt::metrics::Counter;
use spanmq_mqtt::ports::{BUSY, Done, Outcome, Outcomes, PeerMessage};
use tokio::sync::mpsc;

use super::batch::{Batch, Entry};
use super::outbound::Outbound;

pub(super) struct Inlet {
    queue: mpsc::Sender<Batch>,
    /// Counts the messages that the full queue refuses.
    refused: Arc<Counter>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    way: Way,
    /// The batches that are held back or unanswered, by arrival, each with the worker that sent it.
    /// The Receive Maximum of the publishers bounds the unanswered ones, and the queue's task ends
    /// the holding at each tick.
    batches: BTreeMap<u64, (u16, Batch)>,
    next: u64,
}

#[derive(Default)]
enum Way {
    #[default]
    Queue,
    /// No batch waits for the queue's task, so a worker may try to send its own.
    Wire(Weak<Outbound>),
    Holding,
    Short(HomeHandle),
}

/// A batch on the short way.
struct Direct {
    number: u64,
    worker: u16,
    messages: Vec<PeerMessage>,
}

impl Inlet {
    pub(super) fn new(queue: mpsc::Sender<Batch>, refused: Arc<Counter>) -> Self {
        Self { queue, refused, state: Mutex::default() }
    }

    /// Takes the batch of one worker's tick.
    pub(super) fn send(self: &Arc<Self>, worker: u16, mut batch: Batch) {
        let mut state = self.state.lock();
        if let Way::Wire(outbound) = &state.way
            && let Some(outbound) = outbound.upgrade()
        {
            drop(state);
            let Err(unsent) = outbound.try_send(batch) else { return };
            (batch, state) = (unsent, self.state.lock());
        }
        let home = match &state.way {
            Way::Queue | Way::Wire(_) => {
                state.way = Way::Queue;
                return self.enqueue(batch);
            }
            Way::Holding => None,
            Way::Short(home) => Some(home.clone()),
        };
        let number = state.next;
        let direct = home.map(|home| (home, Direct::of(number, worker, &mut batch)));
        state.next += 1;
        state.batches.insert(number, (worker, batch));
        drop(state);
        if let Some((home, direct)) = direct {
            self.deliver(&home, direct);
        }
    }

    /// Whether the queue's task has ended with its home.
    pub(super) fn has_ended(&self) -> bool {
        self.queue.is_closed()
    }

    pub(super) fn is_short(&self) -> bool {
        matches!(self.state.lock().way, Way::Short(_))
    }

    fn enqueue(&self, batch: Batch) {
        if let Err(refused) = self.queue.try_send(batch) {
            let batch = refused.into_inner();
            self.refused.add(batch.messages() as u64);
            batch.done.answer(Outcomes::All(Outcome::Refused(BUSY)));
        }
    }

    /// Returns false if the worker is full. The batch and all that are held back then enter the queue.
    fn deliver(self: &Arc<Self>, home: &HomeHandle, direct: Direct) -> bool {
        let Direct { number, worker, messages } = direct;
        let (inlet, stopping) = (self.clone(), home.clone());
        let done = Done::new(move |outcomes: Option<Outcomes>| {
            // Keep the batch for the next primary if this one stops without an answer.
            if outcomes.is_some() || !stopping.is_stopping() {
                let answered = inlet.state.lock().batches.remove(&number);
                answered.zip(outcomes).into_iter().for_each(|((_, it), all)| it.done.answer(all));
            }
        });
        let Err(unused) = home.try_receive(worker, messages, done) else { return true };
        let mut state = self.state.lock();
        state.batches.entry(number).and_modify(|(_, batch)| batch.was_sent = false);
        state.take(false).for_each(|batch| self.enqueue(batch));
        // The callback takes the lock when it is dropped.
        drop((state, unused));
        false
    }

    /// Lets workers send by themselves, unless they would overtake a batch in the queue's `channel`.
    pub(super) fn open_wire(&self, outbound: &Arc<Outbound>, channel: &mpsc::Receiver<Batch>) {
        let mut state = self.state.lock();
        if matches!(state.way, Way::Queue) && channel.is_empty() {
            state.way = Way::Wire(Arc::downgrade(outbound));
        }
    }

    /// Holds new batches back, so that the queue can become empty.
    pub(super) fn hold(&self) {
        self.state.lock().way = Way::Holding;
    }

    /// Opens the short way, first for the batches that were held back. The queue must be empty.
    pub(super) fn open(self: &Arc<Self>, home: &HomeHandle) {
        let mut next = 0;
        loop {
            let mut state = self.state.lock();
            let held = state.batches.range_mut(next..).find(|(_, (_, batch))| !batch.was_sent);
            let Some((number, (worker, batch))) = held else {
                if matches!(state.way, Way::Holding) {
                    state.way = Way::Short(home.clone());
                }
                return;
            };
            let direct = Direct::of(*number, *worker, batch);
            next = *number;
            drop(state);
            if !self.deliver(home, direct) {
                return;
            }
        }
    }

    /// Sends all later batches through the queue. Returns those that must enter it first, in order:
    /// the unanswered ones if the home `has_left`, those in the queue's `channel`, and the held ones.
    pub(super) fn close(&self, channel: &mut mpsc::Receiver<Batch>, has_left: bool) -> Vec<Batch> {
        let mut state = self.state.lock();
        let held = Vec::from_iter(state.take(false));
        let mut all = if has_left { state.take(true).collect() } else { Vec::new() };
        if !held.is_empty() {
            all.extend(std::iter::from_fn(|| channel.try_recv().ok()).chain(held));
        }
        all
    }
}

impl State {
    /// Closes the short way, and removes either the unanswered batches or the held ones.
    fn take(&mut self, was_sent: bool) -> impl Iterator<Item = Batch> {
        self.way = Way::Queue;
        let taken = self.batches.extract_if(.., move |_, (_, batch)| batch.was_sent == was_sent);
        taken.map(|(_, (_, batch))| batch)
    }
}

impl Direct {
    fn of(number: u64, worker: u16, batch: &mut Batch) -> Self {
        batch.was_sent = true;
        let message = |Entry { item, .. }: &Entry| PeerMessage {
            record: item.message.clone(),
            rest: item.rest.clone(),
            is_repeated: false,
            plain: item.plain,
            groups: item.groups.clone(),
            lane: item.lane,
        };
        Self { number, worker, messages: batch.entries.iter().map(message).collect() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use spanmq_forward::{Event, Frame, Item, Limits, Sender};
    use spanmq_port::{WireInbound, WireSession};

    use super::*;

    /// An inlet whose queue is connected. The test plays the queue's task.
    struct Connected {
        inlet: Arc<Inlet>,
        channel: mpsc::Receiver<Batch>,
        outbound: Arc<Outbound>,
        session: WireSession,
        peer: WireInbound,
    }

    impl Connected {
        fn new() -> Self {
            let ((queue, channel), (session, peer)) = (mpsc::channel(8), WireSession::local());
            let outbound = Outbound::new(Sender::new(Limits::default(), 1), 7, Arc::default());
            outbound.machine().handle(Instant::now(), Event::Up);
            let inlet = Arc::new(Inlet::new(queue, Arc::default()));
            let connected = Self { inlet, channel, outbound, session, peer };
            connected.lend();
            connected
        }

        fn lend(&self) {
            self.outbound.lend(self.session.tx());
            self.inlet.open_wire(&self.outbound, &self.channel);
        }

        /// Sends one message of this size. Returns how many batches then wait for the task.
        fn send(&self, bytes: usize) -> usize {
            let item =
                Item { message: vec![1; bytes].into(), acknowledged: true, ..Item::default() };
            let entries = vec![Entry { item, elsewhere: false, from_link: false }];
            self.inlet.send(0, Batch { entries, done: Done::ignore(), was_sent: false });
            self.channel.len()
        }
    }

    #[tokio::test]
    async fn worker_sends_a_small_batch_itself_and_the_queue_keeps_it_until_it_is_answered() {
        let mut queue = Connected::new();
        assert_eq!(queue.send(64), 0);
        let frame = Frame::decode(&queue.peer.recv().await.unwrap().body).unwrap().0;
        assert!(matches!(frame, Frame::Items { stream: 7, items } if items[0].sequence == 1));
        assert_eq!(queue.outbound.machine().stats().waiting, 1);
    }

    #[tokio::test]
    async fn worker_handles_an_answer_only_if_that_needs_nothing_from_the_task() {
        let answer = |outcome| {
            let answers = Frame::Answers { stream: 7, outcomes: vec![(1..2, outcome)] };
            answers.encode(spanmq_forward::Version::Bursts).into()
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
        assert!(!queue.outbound.try_answer(&spooled.encode(Default::default()).into()));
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
