//! The state machine of a home's queue, shared between the queue's task and the workers.
//!
//! While the task waits, it lends its wire to the workers. A worker then numbers a small batch and
//! writes it to the socket itself, and the worker that reads the answer reports it to the publisher. The
//! task takes the wire back whenever it uses the state machine, which keeps the frames in order.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use spanmq_forward::{Command, Event, Frame, Item, Sender};
use spanmq_port::WireTx;

use super::batch::{Batch, Waiting};

/// A worker leaves a batch above this size to the queue's task. Its many messages share the cost of
/// the wake-up, and are encrypted on another core.
const SMALL_BATCH_BYTES: usize = 4 << 10;
/// How long a worker waits for the state machine. Another worker holds it for less, but the task may
/// be scanning a long queue.
const LOCK_LIMIT: Duration = Duration::from_micros(20);

pub(super) struct Outbound {
    pub(super) stream: u64,
    /// The next sequence number, shared so that it survives a restart of the queue's task.
    next: Arc<AtomicU64>,
    /// Whether the home's primary serves other homes too, whose wires share the trunk.
    pub(super) has_neighbours: AtomicBool,
    state: Mutex<State>,
}

struct State {
    machine: Sender<Waiting>,
    lent: Option<WireTx>,
}

impl Outbound {
    pub(super) fn new(machine: Sender<Waiting>, stream: u64, next: Arc<AtomicU64>) -> Arc<Self> {
        Arc::new(Self {
            stream,
            next,
            has_neighbours: false.into(),
            state: Mutex::new(State { machine, lent: None }),
        })
    }

    /// Gives the queue's task the state machine. Workers cannot send until the next [`Self::lend`].
    pub(super) fn machine(&self) -> MappedMutexGuard<'_, Sender<Waiting>> {
        MutexGuard::map(self.state.lock(), |state| {
            state.lent = None;
            &mut state.machine
        })
    }

    /// Lets the workers send. The task must have carried out all commands of the state machine.
    pub(super) fn lend(&self, wire: &WireTx) {
        self.state.lock().lent = Some(wire.clone());
    }

    /// Queues a batch for the task, which then flushes the state machine.
    pub(super) fn append(&self, batch: Batch) {
        self.append_to(&mut self.machine(), batch);
    }

    fn append_to(&self, machine: &mut Sender<Waiting>, batch: Batch) {
        batch.append_to(machine);
        self.next.store(machine.next_sequence(), Ordering::Release);
    }

    /// Queues a batch and sends it from the calling thread, without waiting for the task.
    ///
    /// # Errors
    /// The batch, if the task has to send it.
    pub(super) fn try_send(&self, batch: Batch) -> Result<(), Batch> {
        let (messages, bytes) = (batch.messages(), batch.bytes());
        if bytes > SMALL_BATCH_BYTES || crate::fail_points::is_set("peers::queue") {
            return Err(batch);
        }
        let Some(mut state) = self.state.try_lock_for(LOCK_LIMIT) else { return Err(batch) };
        let State { machine, lent: Some(wire) } = &mut *state else { return Err(batch) };
        if !wire.has_room(2 * SMALL_BATCH_BYTES + 64 * messages)
            || !machine.would_only_send(messages, bytes)
        {
            return Err(batch);
        }
        self.append_to(machine, batch);
        for command in machine.flush(Instant::now()) {
            let Command::Send(items) = command else { unreachable!("`would_only_send` held") };
            let (last, frame, spans) = self.frame(items);
            // The wire has room, so this fails only if it has closed. The task notices that, and
            // resends the items on the next wire.
            let _ = wire.try_send_marked_now(last, (frame, &spans));
        }
        Ok(())
    }

    /// Handles the peer's answers on the calling thread. Returns false if the task has to.
    pub(super) fn try_answer(&self, body: &Bytes) -> bool {
        let Ok(Frame::Answers { stream, outcomes }) = Frame::decode(body) else {
            return false;
        };
        let Some(mut state) = self.state.try_lock_for(LOCK_LIMIT) else { return false };
        if stream != self.stream
            || state.lent.is_none()
            || !state.machine.would_only_finish(&outcomes)
        {
            return false;
        }
        let commands = state.machine.handle(Instant::now(), Event::Answers(outcomes));
        drop(state);
        for command in commands {
            let Command::Done(token, outcome) = command else {
                unreachable!("`would_only_finish` held")
            };
            token.answer(outcome);
        }
        true
    }

    /// Returns the sequence number and the body of the frame with these items, and the spans in it
    /// that other homes on the same node may get too.
    pub(super) fn frame(&self, items: Vec<Item>) -> (u64, Bytes, Vec<Range<usize>>) {
        let (last, mut spans) = (items.last().map_or(0, |item| item.sequence), Vec::new());
        let mark = |span| spans.extend(self.has_neighbours.load(Ordering::Relaxed).then_some(span));
        let body = Frame::Items { stream: self.stream, items }.encode_marking(mark);
        (last, body.into(), spans)
    }
}
