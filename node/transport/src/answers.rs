//! Sends the outcomes of a peer's messages back on one wire.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_forward::{Frame, RangeOutcome, Urgency, push_answer};
use spanmq_port::WireTx;
use tokio::sync::Notify;

/// Maximum number of ranges of outcomes that wait for a peer's wire.
const RANGES_WAITING_MAX: usize = 65_536;
/// Upper bounds of what a frame of answers takes in the wire's queue, and each of its ranges.
const FRAME_BYTES: usize = 128;
const RANGE_BYTES: usize = 32;

/// The answers of one wire. Workers add them and never wait for the socket.
pub(crate) struct Answers {
    wire: WireTx,
    state: Mutex<State>,
    /// Notified when outcomes begin to wait.
    waiting: Notify,
    overflow: Notify,
}

#[derive(Default)]
struct State {
    /// The peer's queue that `outcomes` belong to.
    stream: u64,
    outcomes: Vec<RangeOutcome>,
}

impl Answers {
    pub(crate) fn new(wire: WireTx) -> Arc<Self> {
        let (state, waiting, overflow) = Default::default();
        Arc::new(Self { wire, state, waiting, overflow })
    }

    /// Notes the queue of a received frame. A new queue has no use for the outcomes
    /// of the one before it.
    pub(crate) fn expect(&self, stream: u64) {
        let mut state = self.state.lock();
        if state.stream != stream {
            state.outcomes.clear();
        }
        state.stream = stream;
    }

    /// Sends outcomes, together with all that wait. Those that are not urgent, or for which the wire
    /// has no room, wait for [`Self::send_waiting`].
    pub(crate) fn give(&self, stream: u64, outcomes: &[RangeOutcome], urgency: Urgency) {
        let mut state = self.state.lock();
        // A wire that has had no frame from this queue answers the duplicates when they come.
        if state.stream != stream {
            return;
        }
        let was_empty = state.outcomes.is_empty();
        outcomes.iter().for_each(|it| push_answer(&mut state.outcomes, it.clone()));
        if urgency == Urgency::Now && self.send(&mut state) {
            return;
        }
        if state.outcomes.len() > RANGES_WAITING_MAX {
            state.outcomes.clear();
            self.overflow.notify_one();
        } else if was_empty {
            self.waiting.notify_one();
        }
    }

    /// Sends what waits. Returns false if the wire has no room for it.
    pub(crate) fn flush(&self) -> bool {
        self.send(&mut self.state.lock())
    }

    fn send(&self, state: &mut State) -> bool {
        let Some(last) = state.outcomes.last().map(|(it, _)| it.end - 1) else { return true };
        if !self.wire.has_room(FRAME_BYTES + state.outcomes.len() * RANGE_BYTES) {
            return false;
        }
        let outcomes = std::mem::take(&mut state.outcomes);
        let body = Frame::Answers { stream: state.stream, outcomes }.encode();
        // Nobody else sends on this wire, so this fails only if it has closed.
        let _ = self.wire.try_send_now(last, body.into());
        true
    }

    /// Sends outcomes that have waited for `delay`. Returns when too many wait, and the wire must be
    /// closed. The peer then resends the messages, and gets the outcomes that this node has remembered.
    pub(crate) async fn send_waiting(&self, delay: Duration) {
        let sending = async {
            loop {
                self.waiting.notified().await;
                tokio::time::sleep(delay).await;
                if !self.flush() {
                    self.waiting.notify_one();
                }
            }
        };
        tokio::select! {
            () = sending => {}
            () = self.overflow.notified() => {}
        }
    }
}
