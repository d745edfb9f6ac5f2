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
use spanmq_link_protocol::forward::Item;
use spanmq_link_protocol::message::Qos;
use spanmq_link_protocol::mqtt::{Receipt, SendResult};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::send::Answer;
use tokio::sync::Notify;

use super::{CONNECTION, TICK, runner_requests};
use crate::buffer::{FetchLimits, Fetched};
use crate::context::LinkContext;
use crate::outlet::{self, Outlet};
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

/// State shared between the link's actor and the task that sends this node's buffered messages to
/// the node that holds the link's connection.
#[derive(Default)]
pub(super) struct Feed {
    pub(super) woken: Arc<AtomicBool>,
    pub(super) more: Notify,
    pub(super) inflight: Cell<usize>,
}

struct Feeder {
    outlet: Outlet,
    stream: u64,
    next: u64,
    /// Count and size limits for the next batch of messages, as set by the node that holds the
    /// link's connection, and the time at which these limits arrived.
    room: (FetchLimits, Instant),
    /// Messages that were sent to the node that holds the link's connection and have no delivery
    /// result yet, by their number in the stream: the buffer's sequence number, and whether the QoS is 0.
    offered: BTreeMap<u64, (u64, bool)>,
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
        buffer.lock().rewind(1, outlet::sending(&context))
    };
    let Some(generation) = context.unless_retired(attach) else { return };
    let (stream, room, offered) = (rand::random(), first_limits(&context), BTreeMap::new());
    let outlet = Outlet { context, buffer, generation, number: CONNECTION, remote_time: None };
    let mut feeder = Feeder { outlet, stream, next: 0, room, offered };
    let (mut pause, mut was_online, mut was_open) = (PAUSE_MIN, false, true);
    loop {
        let is_online = state.status.is_online();
        if !std::mem::replace(&mut was_online, is_online) && is_online {
            feeder.outlet.buffer.lock().resumed();
        }
        // A node that wakes from a hang reaches the runner before it learns of its failover.
        let LinkContext { common, link, .. } = &*feeder.outlet.context;
        let may_send = is_online && !crate::order::may_be_recovered(common, &link.name);
        let Fetched { items, retry_at, .. } = match may_send {
            true => feeder.fetch(),
            false => Fetched { retry_at: Some(Instant::now() + TICK), ..Fetched::default() },
        };
        if items.is_empty() && feeder.offered.is_empty() {
            outlet::wait(&feed.more, retry_at).await;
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
            feeder.outlet.buffer.lock().resumed();
        }
        feeder.settle(receipt);
        feed.inflight.set(feeder.offered.len().saturating_sub(unsent));
        if !is_open {
            tokio::time::sleep(TICK).await;
        } else if has_offered {
            tokio::task::yield_now().await;
        } else {
            let poll_at = Instant::now() + pause;
            outlet::wait(&feed.more, Some(retry_at.map_or(poll_at, |at| at.min(poll_at)))).await;
        }
    }
}

fn first_limits(context: &LinkContext) -> (FetchLimits, Instant) {
    let bytes = FIRST_BYTES[usize::from(context.link.has_budget())];
    (FetchLimits::of(OFFER_MESSAGES_MAX, bytes), Instant::now())
}

impl Feeder {
    /// Fetches from the buffer the next messages for the node that holds the link's connection.
    fn fetch(&mut self) -> Fetched {
        let ((mut room, received_at), now) = (self.room, Instant::now());
        if now >= received_at + VOLUME_LAG {
            room.volume = usize::MAX;
        }
        let mut fetched = self.outlet.fetch(room, now);
        let is_too_large = |it: &mut Item| it.payload.len() > runner_requests::MESSAGE_BYTES_MAX;
        let dropped = fetched.items.extract_if(.., is_too_large).map(|item| {
            let detail = "an MQTT link cannot send messages larger than 15 MB";
            (item.seq, Answer::Dropped(Reason::with_detail(ReasonWord::PacketTooLarge, detail)))
        });
        if self.outlet.settle(dropped.collect(), now) {
            fetched.retry_at = Some(now);
        }
        fetched
    }

    async fn offer(&mut self, items: Vec<Item>) -> Receipt {
        let (context, first) = (&self.outlet.context, self.next);
        let receipt = runner_requests::offer(context, self.stream, first, &items).await;
        self.next += items.len() as u64;
        self.offered
            .extend((first..).zip(items.iter().map(|it| (it.seq, it.qos == Qos::AtMostOnce))));
        context.state.status.relayed_line(receipt.line);
        receipt
    }

    fn settle(&mut self, Receipt { mut results, is_open, room, volume, .. }: Receipt) {
        let (volume, now) = (volume.unwrap_or(usize::MAX), Instant::now());
        self.room =
            (FetchLimits { bytes: room, volume, ..FetchLimits::of(OFFER_MESSAGES_MAX, 0) }, now);
        if !is_open {
            self.room = first_limits(&self.outlet.context);
            (self.stream, self.next) = (rand::random(), 0);
            results.extend(self.offered.keys().map(|number| (*number, SendResult::Unconfirmed)));
        }
        let (mut answers, mut codes) = (Vec::with_capacity(results.len()), Vec::new());
        for (number, result) in results {
            let Some((seq, is_qos0)) = self.offered.remove(&number) else { continue };
            if let SendResult::Code(code) = result {
                codes.extend((!is_qos0 && !code.is_failure()).then_some(code));
                if spanmq_trace::is_on() {
                    self.outlet.buffer.lock().trace_acks(&[(seq, code)]);
                }
            }
            answers.push((seq, result.answer(is_qos0)));
        }
        self.outlet.context.state.status.answered(codes.into_iter());
        self.outlet.settle(answers, now);
    }
}
