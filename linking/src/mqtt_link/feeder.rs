//! Offers this node's buffer to the runner as a stream, and asks for the results. A message leaves the
//! buffer only with its result, so the runner holds nothing that could be lost.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use actix::Recipient;
use parking_lot::Mutex;
use spanmq_link_protocol::forward::{ForwardCounters, Item, TOO_LARGE};
use spanmq_link_protocol::message::Qos;
use spanmq_link_protocol::mqtt::{Receipt, SendResult};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use tokio::sync::Notify;

use super::{CONNECTION, TICK, relay};
use crate::buffer::LinkBuffer;
use crate::context::LinkContext;
use crate::forwarder::Wake;
use crate::registry::Waker;

/// Messages of one offer.
const OFFER_MESSAGES_MAX: usize = 4_096;
/// Bytes of the first offer of a stream.
const FIRST_BYTES: usize = 64 * 1024;
/// The pause before asking again. It doubles up to [`TICK`] while nothing comes of it.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The pause while the replay rate holds messages back.
const PACED_PAUSE: Duration = Duration::from_millis(10);

/// What the feeder shares with its actor.
#[derive(Default)]
pub(super) struct Feed {
    pub(super) woken: Arc<AtomicBool>,
    pub(super) more: Notify,
    pub(super) inflight: Cell<usize>,
}

struct Feeder {
    context: Arc<LinkContext>,
    buffer: Arc<Mutex<LinkBuffer>>,
    generation: u64,
    stream: u64,
    next: u64,
    /// Bytes that the runner takes with the next offer.
    room: usize,
    /// By number in the stream, with the time of the offer.
    offered: BTreeMap<u64, (Item, Instant)>,
    /// Left by an earlier stream, in order.
    again: VecDeque<Item>,
}

pub(super) async fn run(context: Arc<LinkContext>, feed: Rc<Feed>, actor: Recipient<Wake>) {
    let state = context.state.clone();
    let buffer = loop {
        if let Some(buffer) = state.buffer.read().clone() {
            break buffer;
        }
        tokio::time::sleep(TICK).await;
    };
    *state.wakers.write() = vec![Waker { woken: feed.woken.clone(), actor }];
    let generation = buffer.lock().rewind(1);
    let (stream, (offered, again)) = (rand::random(), Default::default());
    let mut feeder =
        Feeder { context, buffer, generation, stream, next: 0, room: FIRST_BYTES, offered, again };
    let mut pause = PAUSE_MIN;
    loop {
        let may_send = !state.entry.read().paused && state.status.is_online();
        let fetched = if may_send { feeder.fetch() } else { None };
        let (is_drained, items) =
            (fetched.as_ref().is_some_and(Vec::is_empty), fetched.unwrap_or_default());
        if items.is_empty() && feeder.offered.is_empty() {
            match (may_send, is_drained) {
                (true, true) => feed.more.notified().await,
                (true, false) => tokio::time::sleep(PACED_PAUSE).await,
                (false, _) => tokio::time::sleep(TICK).await,
            }
            continue;
        }
        let has_offered = !items.is_empty();
        let receipt = feeder.offer(items).await;
        let has_moved = has_offered || !receipt.results.is_empty();
        pause = if has_moved { PAUSE_MIN } else { TICK.min(pause * 2) };
        let (is_open, unsent) = (receipt.is_open, receipt.unsent);
        feeder.settle(receipt);
        feed.inflight.set(feeder.offered.len().saturating_sub(unsent));
        if !is_open {
            tokio::time::sleep(TICK).await;
        } else if has_offered {
            tokio::task::yield_now().await;
        } else if is_drained {
            let _ = tokio::time::timeout(pause, feed.more.notified()).await;
        } else {
            tokio::time::sleep(pause).await;
        }
    }
}

impl Feeder {
    /// The next messages. None: there are some, or may be, but they have to wait.
    fn fetch(&mut self) -> Option<Vec<Item>> {
        let mut room = Some(self.room).filter(|room| *room > 0)?;
        let mut items = Vec::new();
        while room > 0
            && let Some(item) = self.again.pop_front()
        {
            room = room.saturating_sub(item.payload.len());
            items.push(item);
        }
        if items.is_empty() {
            let most = (OFFER_MESSAGES_MAX, room);
            items = self.buffer.lock().fetch(self.generation, 0, most, Instant::now())?;
        }
        let too_large = items.extract_if(.., |it| it.payload.len() > relay::MESSAGE_BYTES_MAX);
        let too_large: Vec<_> = too_large.map(|it| (it, SendResult::Code(TOO_LARGE))).collect();
        if too_large.is_empty() {
            return Some(items);
        }
        let detail = "an MQTT link sends at most 15 MB";
        self.context.warn(Reason::with_detail(ReasonWord::PacketTooLarge, detail));
        self.finish(too_large);
        Some(items).filter(|items| !items.is_empty())
    }

    async fn offer(&mut self, items: Vec<Item>) -> Receipt {
        let (first, now) = (self.next, Instant::now());
        let receipt = relay::offer(&self.context, self.stream, first, &items).await;
        self.next += items.len() as u64;
        self.offered.extend((first..).zip(items.into_iter().map(|item| (item, now))));
        self.context.state.status.relayed_line(receipt.line);
        receipt
    }

    fn settle(&mut self, Receipt { results, is_open, room, .. }: Receipt) {
        let (mut done, mut latencies, mut unsent) = (Vec::new(), Vec::new(), BTreeMap::new());
        for (number, result) in results {
            let Some((item, at)) = self.offered.remove(&number) else { continue };
            match result {
                SendResult::Unsent => drop(unsent.insert(number, item)),
                SendResult::Unconfirmed => drop(self.offered.insert(number, (item, at))),
                result => {
                    let is_taken = matches!(result, SendResult::Code(..0x80));
                    latencies
                        .extend((is_taken && item.qos != Qos::AtMostOnce).then(|| at.elapsed()));
                    done.push((item, result));
                }
            }
        }
        self.context.state.status.latencies(&latencies);
        self.room = if is_open { room } else { FIRST_BYTES };
        if !is_open {
            (self.stream, self.next) = (rand::random(), 0);
            for (number, (item, _)) in std::mem::take(&mut self.offered) {
                done.push((item.clone(), SendResult::Unconfirmed));
                unsent.extend((item.qos != Qos::AtMostOnce).then_some((number, item)));
            }
            unsent.into_values().rev().for_each(|item| self.again.push_front(item));
        }
        self.finish(done);
    }

    /// Counts the results, and takes the messages out of the buffer unless they are sent again.
    fn finish(&self, results: Vec<(Item, SendResult)>) {
        let status = &self.context.state.status;
        let (mut counters, mut done, mut codes) =
            (ForwardCounters::default(), Vec::new(), Vec::new());
        for (item, result) in results {
            let failure = match result {
                SendResult::Unsent | SendResult::Unconfirmed if item.qos != Qos::AtMostOnce => {
                    counters.retried += 1;
                    continue;
                }
                SendResult::Unsent | SendResult::Unconfirmed => Some(ReasonWord::ConnectionLost),
                SendResult::Ignored => Some(ReasonWord::PublishUnacknowledged),
                SendResult::Code(TOO_LARGE) => Some(ReasonWord::PacketTooLarge),
                SendResult::Code(0x80..) => Some(ReasonWord::PublishRefused),
                SendResult::Expired => None,
                SendResult::Code(code) => {
                    codes.extend((item.qos != Qos::AtMostOnce).then_some(code));
                    counters.success += 1;
                    counters.bytes += item.payload.len() as u64;
                    None
                }
            };
            if let Some(word) = failure {
                counters.failed += 1;
                status.failed(word.as_str(), 1);
            }
            done.push((item.seq, result == SendResult::Expired));
        }
        if !done.is_empty() {
            self.buffer.lock().settle(&done);
        }
        status.counted(CONNECTION, &counters, &mut Default::default());
        status.answered(codes.into_iter());
    }
}
