//! Offers this node's buffer to the runner, one batch at a time, which keeps the order. A message
//! leaves the buffer when the remote has answered for it, so the runner holds nothing that could be lost.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use actix::Recipient;
use parking_lot::Mutex;
use spanmq_link_protocol::forward::{ForwardCounters, Item};
use spanmq_link_protocol::message::Qos;
use spanmq_link_protocol::mqtt::SendResult;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use tokio::sync::Notify;

use super::{CONNECTION, TICK, relay};
use crate::buffer::LinkBuffer;
use crate::context::LinkContext;
use crate::forwarder::Wake;
use crate::registry::Waker;

/// Messages of a batch; the buffer limits its bytes.
const BATCH_MAX: usize = 4_096;
/// When to try again what the runner or the replay rate has held back.
const PAUSE: Duration = Duration::from_millis(10);
const TOO_LARGE: u8 = 0x95;

/// What the feeder shares with its actor.
#[derive(Default)]
pub(super) struct Feed {
    pub(super) woken: Arc<AtomicBool>,
    pub(super) more: Notify,
    pub(super) inflight: Cell<usize>,
}

pub(super) async fn run(context: Arc<LinkContext>, feed: Rc<Feed>, actor: Recipient<Wake>) {
    let state = &context.state;
    let buffer = loop {
        if let Some(buffer) = state.buffer.read().clone() {
            break buffer;
        }
        tokio::time::sleep(TICK).await;
    };
    *state.wakers.write() = vec![Waker { woken: feed.woken.clone(), actor }];
    let generation = buffer.lock().rewind(1);
    let mut batch = Vec::new();
    loop {
        while state.entry.read().paused || !state.status.is_online() {
            tokio::time::sleep(TICK).await;
        }
        if batch.is_empty() {
            let fetched = buffer.lock().fetch(generation, 0, BATCH_MAX, Instant::now());
            match fetched {
                None => tokio::time::sleep(PAUSE).await,
                Some(items) if items.is_empty() => feed.more.notified().await,
                Some(items) => batch = items,
            }
            continue;
        }
        weed(&context, &buffer, &mut batch);
        feed.inflight.set(batch.len());
        let began = Instant::now();
        let fates =
            relay::offer(&context, batch.iter().map(|item| item.payload.clone()).collect()).await;
        feed.inflight.set(0);
        let pause = if fates.is_some() { PAUSE } else { TICK };
        settle(&context, &buffer, &mut batch, fates.unwrap_or_default(), began.elapsed());
        if !batch.is_empty() {
            tokio::time::sleep(pause).await;
        }
    }
}

/// Removes what has expired, and what cannot reach the runner.
fn weed(context: &LinkContext, buffer: &Mutex<LinkBuffer>, batch: &mut Vec<Item>) {
    let now = Instant::now();
    let expired = batch.extract_if(.., |item| item.expires_at.is_some_and(|at| at <= now));
    let expired: Vec<_> = expired.map(|item| (item.seq, true)).collect();
    buffer.lock().settle(&expired);
    for item in batch.extract_if(.., |item| item.payload.len() > relay::MESSAGE_BYTES_MAX) {
        context.warn(Reason::with_detail(
            ReasonWord::PacketTooLarge,
            "an MQTT link sends at most 15 MB",
        ));
        settle(context, buffer, &mut vec![item], vec![SendResult::Code(TOO_LARGE)], Duration::ZERO);
    }
}

/// Counts what is done and takes it out of the batch and the buffer.
fn settle(
    context: &LinkContext,
    buffer: &Mutex<LinkBuffer>,
    batch: &mut Vec<Item>,
    fates: Vec<SendResult>,
    took: Duration,
) {
    let (status, mut fates) = (&context.state.status, fates.into_iter());
    let (mut counters, mut done, mut codes) = (ForwardCounters::default(), Vec::new(), Vec::new());
    batch.retain(|item| {
        let failure = match fates.next().unwrap_or(SendResult::Unconfirmed) {
            SendResult::Unsent => return true,
            SendResult::Unconfirmed if item.qos != Qos::AtMostOnce => {
                counters.retried += 1;
                return true;
            }
            SendResult::Unconfirmed => Some(ReasonWord::ConnectionLost),
            SendResult::Code(TOO_LARGE) => Some(ReasonWord::PacketTooLarge),
            SendResult::Code(0x80..) => Some(ReasonWord::PublishRefused),
            SendResult::Code(code) => {
                codes.extend((item.qos != Qos::AtMostOnce).then_some(code));
                counters.success += 1;
                counters.bytes += item.payload.len() as u64;
                None
            }
        };
        if let Some(word) = failure {
            counters.failed += 1;
            status.failed(word.as_str());
        }
        done.push((item.seq, false));
        false
    });
    buffer.lock().settle(&done);
    status.counted(CONNECTION, &counters, &mut Default::default());
    status.latencies(&vec![took; codes.len()]);
    status.answered(codes.into_iter());
}
