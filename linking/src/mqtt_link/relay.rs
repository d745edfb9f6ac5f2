//! Between the runner and the other nodes: their messages, and its state.
//!
//! A request is its kind and then parts, each behind its length; the first names the link. Answers are JSON.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures_util::{Stream, stream};
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::mqtt::SendResult;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;
use spanmq_link_protocol::term::DecodeLimits;

use super::{Offer, TICK};
use crate::context::LinkContext;
use crate::registry::{LinkState, Registry};

const PHASE: u8 = 1;
const OFFER: u8 = 2;
const PHASE_PERIOD: Duration = Duration::from_millis(250);
const PHASE_LIMIT: Duration = Duration::from_secs(5);
/// The runner answers sooner or gives up the connection, unless the line is very slow.
const OFFER_LIMIT: Duration = Duration::from_secs(600);
/// With the rest of its batch, a message has to fit into a frame of the cluster port.
pub(super) const MESSAGE_BYTES_MAX: usize = 15 << 20;

/// Phase, and the word and detail of its reason.
type ToldPhase = (Phase, Option<(String, Option<String>)>);

fn request(kind: u8, context: &LinkContext, parts: &[Bytes]) -> Bytes {
    let mut out = vec![kind];
    for part in [context.link.name.as_bytes()].into_iter().chain(parts.iter().map(|part| &**part)) {
        out.put_u32(part.len() as u32);
        out.put_slice(part);
    }
    out.into()
}

/// The runner's side.
pub(crate) async fn answer(registry: &Registry, mut request: Bytes) -> Option<Vec<u8>> {
    let kind = request.try_get_u8().ok()?;
    let mut parts = std::iter::from_fn(|| {
        let length = request.try_get_u32().ok()? as usize;
        (length <= request.len()).then(|| request.split_to(length))
    });
    let state = registry.get(std::str::from_utf8(&parts.next()?).ok()?)?;
    match kind {
        OFFER => serde_json::to_vec(&take(&state, parts.collect()).await?).ok(),
        PHASE => {
            let (_, (standing, _)) = state.status.view().replication.pop_first()?;
            let told: ToldPhase = (
                standing.state,
                standing.reason.map(|it| (it.word.as_str().to_owned(), it.detail)),
            );
            serde_json::to_vec(&told).ok()
        }
        _ => None,
    }
}

async fn take(state: &LinkState, messages: Vec<Bytes>) -> Option<Vec<SendResult>> {
    let Some(actor) = state.mqtt.read().clone() else {
        return Some(vec![SendResult::Unsent; messages.len()]);
    };
    let limits = DecodeLimits { inflated_bytes: usize::MAX, ..DecodeLimits::default() };
    let records: Vec<_> =
        messages.into_iter().map(|bytes| MessageRecord::decode(bytes, limits).ok()).collect();
    let readable: Vec<_> = records.iter().map(Option::is_some).collect();
    let (tell, told) = tokio::sync::oneshot::channel();
    actor
        .send(Offer(records.into_iter().flatten().map(|it| it.message).collect(), tell))
        .await
        .ok()?;
    let mut fates = told.await.ok()?.into_iter();
    readable
        .into_iter()
        .map(|is| if is { fates.next() } else { Some(SendResult::Code(0x99)) })
        .collect()
}

/// Hands messages to the runner. None: it is not known what became of them.
pub(super) async fn offer(context: &LinkContext, messages: Vec<Bytes>) -> Option<Vec<SendResult>> {
    let cluster = &context.common.ports.cluster;
    match cluster.runner() {
        None => Some(vec![SendResult::Unsent; messages.len()]),
        Some(runner) if runner == context.common.node_id => take(&context.state, messages).await,
        Some(runner) => serde_json::from_slice(
            &ask(context, runner, request(OFFER, context, &messages), OFFER_LIMIT).await?,
        )
        .ok(),
    }
}

async fn ask(context: &LinkContext, runner: u64, request: Bytes, limit: Duration) -> Option<Bytes> {
    let cluster = &context.common.ports.cluster;
    let replaced = async {
        while cluster.runner() == Some(runner) {
            tokio::time::sleep(TICK).await;
        }
    };
    tokio::select! {
        answer = cluster.ask(runner, request, limit) => answer,
        () = replaced => None,
    }
}

/// The state of the link, again and again, while this node is not the runner.
pub(super) fn phases(context: Arc<LinkContext>) -> impl Stream<Item = (Phase, Option<Reason>)> {
    stream::unfold(context, |context| async {
        loop {
            tokio::time::sleep(PHASE_PERIOD).await;
            let phase = match context.common.ports.cluster.runner() {
                None => (Phase::Disconnected, Some(ReasonWord::NoQuorum.into())),
                Some(runner) if runner == context.common.node_id => continue,
                Some(runner) => phase_at(&context, runner).await.unwrap_or_else(|| {
                    let detail = "waiting for the leader, which runs it";
                    (Phase::Connecting, Some(Reason::with_detail(ReasonWord::Starting, detail)))
                }),
            };
            return Some((phase, context));
        }
    })
}

async fn phase_at(context: &LinkContext, runner: u64) -> Option<(Phase, Option<Reason>)> {
    let answer = ask(context, runner, request(PHASE, context, &[]), PHASE_LIMIT).await?;
    let (phase, reason): ToldPhase = serde_json::from_slice(&answer).ok()?;
    Some((
        phase,
        reason.and_then(|(word, detail)| Some(Reason { word: ReasonWord::parse(&word)?, detail })),
    ))
}
