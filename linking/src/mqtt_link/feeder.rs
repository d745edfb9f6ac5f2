//! Streams this node's buffered messages to the runner (the node with the link's connection), and
//! polls for their results. A message stays in the buffer until its result is known, so a failure
//! of the runner loses nothing.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use actix::Recipient;
use parking_lot::Mutex;
use spanmq_link_protocol::forward::{ForwardCounters, Item};
use spanmq_link_protocol::message::Qos;
use spanmq_link_protocol::mqtt::{Receipt, SendResult};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_reason_code::ReasonCode;
use tokio::sync::Notify;

use super::{CONNECTION, TICK, runner_requests};
use crate::buffer::{FetchLimits, LinkBuffer};
use crate::context::LinkContext;
use crate::registry::{Wake, Waker};

/// Maximum number of buffered messages in one batch to the node that holds the link's connection.
const OFFER_MESSAGES_MAX: usize = 4_096;
/// Size limit, in bytes, of the first batch of messages sent to the node that holds the link's
/// connection. The second value applies to links with classes or a cap, the first to all others.
const FIRST_BYTES: [usize; 2] = [64 * 1024, 1024];
/// The node that holds the link's connection reports how many bytes the link's cap still allows.
/// That report limits fetching for this long, because this node's own count of the volume lags.
const VOLUME_LAG: Duration = Duration::from_secs(1);
/// Initial delay between polls for results. It doubles up to [`TICK`] while there is no progress.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The pause before fetching again when the rate limit for draining the link's buffer allows no
/// message yet.
const PACED_PAUSE: Duration = Duration::from_millis(10);

/// State shared between the link's actor and the task that sends this node's buffered messages to
/// the node that holds the link's connection.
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
    /// Count and size limits for the next batch of messages, as set by the node that holds the
    /// link's connection, and the time at which these limits arrived.
    room: (FetchLimits, Instant),
    /// Messages that were sent to the node that holds the link's connection and have no delivery
    /// result yet, by sequence number, each with its send time.
    offered: BTreeMap<u64, (Item, Instant)>,
}

pub(super) async fn run(context: Arc<LinkContext>, feed: Rc<Feed>, actor: Recipient<Wake>) {
    let state = context.state.clone();
    let buffer = loop {
        if let Some(buffer) = state.buffer.read().clone() {
            break buffer;
        }
        tokio::time::sleep(TICK).await;
    };
    let attach = || {
        *state.wakers.write() = vec![Waker { woken: feed.woken.clone(), actor }];
        buffer.lock().rewind(1)
    };
    let Some(generation) = context.unless_retired(attach) else { return };
    let (stream, room, offered) = (rand::random(), first_limits(&context), BTreeMap::new());
    let mut feeder = Feeder { context, buffer, generation, stream, next: 0, room, offered };
    let (mut pause, mut was_sending, mut was_open) = (PAUSE_MIN, false, true);
    loop {
        let may_send = !state.entry.read().paused && state.status.is_online();
        if !std::mem::replace(&mut was_sending, may_send) && may_send {
            feeder.buffer.lock().resumed();
        }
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
        // Tell the buffer that sending has resumed as soon as the node that holds the connection
        // reports it open again, because this node's link status may show that only later.
        if !std::mem::replace(&mut was_open, is_open) && is_open {
            feeder.buffer.lock().resumed();
        }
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

fn first_limits(context: &LinkContext) -> (FetchLimits, Instant) {
    let bytes = FIRST_BYTES[usize::from(context.link.has_budget())];
    (FetchLimits::of(OFFER_MESSAGES_MAX, bytes), Instant::now())
}

impl Feeder {
    /// Fetches from the buffer the next messages for the node that holds the link's connection.
    /// `None` means that the caller should retry shortly.
    fn fetch(&mut self) -> Option<Vec<Item>> {
        let (mut room, received_at) = self.room;
        let now = Instant::now();
        if now >= received_at + VOLUME_LAG {
            room.volume = usize::MAX;
        }
        let mut items = self.context.fetch(&self.buffer, (self.generation, 0), room, now)?;
        let too_large =
            items.extract_if(.., |it| it.payload.len() > runner_requests::MESSAGE_BYTES_MAX);
        let too_large: Vec<_> =
            too_large.map(|it| (it, SendResult::Code(ReasonCode::PACKET_TOO_LARGE))).collect();
        if too_large.is_empty() {
            return Some(items);
        }
        let detail = "an MQTT link cannot send messages larger than 15 MB";
        self.context.warn(Reason::with_detail(ReasonWord::PacketTooLarge, detail));
        self.finish(too_large);
        Some(items).filter(|items| !items.is_empty())
    }

    async fn offer(&mut self, items: Vec<Item>) -> Receipt {
        let (first, now) = (self.next, Instant::now());
        let receipt = runner_requests::offer(&self.context, self.stream, first, &items).await;
        self.next += items.len() as u64;
        self.offered.extend((first..).zip(items.into_iter().map(|item| (item, now))));
        self.context.state.status.relayed_line(receipt.line);
        receipt
    }

    fn settle(&mut self, Receipt { results, is_open, room, volume, .. }: Receipt) {
        let (mut done, mut latencies, mut unsent) = (Vec::new(), Vec::new(), BTreeMap::new());
        for (number, result) in results {
            let Some((item, at)) = self.offered.remove(&number) else { continue };
            match result {
                SendResult::Unsent => drop(unsent.insert(number, item)),
                SendResult::Unconfirmed => drop(self.offered.insert(number, (item, at))),
                result => {
                    let is_taken = matches!(result, SendResult::Code(code) if !code.is_failure());
                    latencies
                        .extend((is_taken && item.qos != Qos::AtMostOnce).then(|| at.elapsed()));
                    done.push((item, result));
                }
            }
        }
        self.context.state.status.latencies(&latencies);
        let volume = volume.unwrap_or(usize::MAX);
        self.room =
            (FetchLimits { count: OFFER_MESSAGES_MAX, bytes: room, volume }, Instant::now());
        if !is_open {
            self.room = first_limits(&self.context);
            (self.stream, self.next) = (rand::random(), 0);
            for (number, (item, _)) in std::mem::take(&mut self.offered) {
                done.push((item.clone(), SendResult::Unconfirmed));
                unsent.extend((item.qos != Qos::AtMostOnce).then_some((number, item)));
            }
            let sequences: Vec<_> = unsent.into_values().map(|item| item.seq).collect();
            self.buffer.lock().give_back(self.generation, &sequences);
        }
        self.finish(done);
    }

    /// Counts the results, and removes the messages from the buffer unless they will be retried.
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
                SendResult::Code(ReasonCode::PACKET_TOO_LARGE) => Some(ReasonWord::PacketTooLarge),
                SendResult::Code(code) if code.is_failure() => Some(ReasonWord::PublishRefused),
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
