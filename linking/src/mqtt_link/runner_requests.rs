//! Requests between an MQTT link's runner (the node with the connection) and the other nodes:
//! outbound messages, subscription confirmations, queries for retained messages and link state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use spanmq_link_protocol::forward::{ClassTag, Item};
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::mqtt::{Offer, Offered, Receipt, SendResult};
use spanmq_link_protocol::reason::{OWNS_LINK, Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;
use spanmq_link_protocol::term::DecodeLimits;

use super::TICK;
use super::ticks::ticks;
use crate::context::LinkContext;
use crate::fetch_state::{ANSWER_LIMIT, Request, Unanswered};
use crate::nodes::{Kind, json, parse, request};
use crate::outlet::retime;
use crate::registry::LinkState;

const PHASE_PERIOD: Duration = Duration::from_millis(300);
/// Timeout for the requests between nodes that need no waiting to answer. A request fails sooner if
/// the connection to the peer breaks.
const ASK_LIMIT: Duration = Duration::from_secs(5);
/// Timeout for requests that carry messages, which may be large.
const OFFER_LIMIT: Duration = Duration::from_secs(600);
/// The first byte of a response that has the remote's answer to a query, and not JSON.
const ANSWERED: u8 = 0;
/// Maximum message size, so that the batch that contains it fits in one frame between nodes.
pub(super) const MESSAGE_BYTES_MAX: usize = 15 << 20;

/// The link state as reported by the node that holds the connection: the phase, and the reason as
/// its short code and optional detail text.
type ReportedPhase = (Phase, Option<(String, Option<String>)>);
/// The header of a batch of buffered messages that a node sends to the node that holds the link's
/// connection: sender's node ID, ID of its message stream, number of the first message, each
/// message's milliseconds until expiry, and each message's class (empty if the link has no
/// classes).
type OfferHead = (u64, u64, u64, Vec<Option<u64>>, Vec<ClassTag>);

/// Handles another node's request about an MQTT link, and returns the encoded response.
pub(crate) async fn answer(
    state: &LinkState,
    kind: Kind,
    mut parts: impl Iterator<Item = Bytes>,
) -> Option<Vec<u8>> {
    Some(match kind {
        Kind::Offer => json(&take(state, parse(&parts.next()?)?, parts.collect()).await),
        Kind::Confirm => json(&confirm_here(state, parse(&parts.next()?)?).await?),
        Kind::Fetch => match fetch_here(state, parse(&parts.next()?)?).await {
            Ok(answer) => [&[ANSWERED], &*answer].concat(),
            Err(why) => json(&why),
        },
        Kind::Phase => {
            let (_, (timed, _)) = state.status.view().replication.pop_first()?;
            let reason = timed.reason.map(|it| (it.word.as_str().to_owned(), it.detail));
            json(&(timed.state, reason))
        }
        _ => return None,
    })
}

/// Builds a response that marks `count` messages from number `first` on as unsent. Used when the
/// node that holds the link's connection is unreachable.
fn unsent(first: u64, count: usize) -> Receipt {
    let results = (first..).take(count).map(|number| (number, SendResult::Unsent)).collect();
    Receipt { results, ..Receipt::default() }
}

async fn take(
    state: &LinkState,
    (node, stream, first, lives_ms, classes): OfferHead,
    payloads: Vec<Bytes>,
) -> Receipt {
    let (now, now_ms, count) = (Instant::now(), spanmq_clock::expiry_clock_ms(), payloads.len());
    let Some(actor) = state.mqtt.read().clone() else { return unsent(first, count) };
    let limits = DecodeLimits { inflated_bytes: usize::MAX, ..DecodeLimits::default() };
    let mut classes = classes.into_iter();
    let messages = payloads.into_iter().zip(lives_ms).map(|(payload, life_ms)| {
        let class = classes.next().unwrap_or_default();
        let expires_at = life_ms.and_then(|ms| now.checked_add(Duration::from_millis(ms)));
        let mut record = MessageRecord::decode(payload, limits).ok()?.message;
        if let Some(life_ms) = life_ms {
            retime::offered(&mut record, life_ms, now_ms);
        }
        Some(Offered { record, expires_at, class })
    });
    let offer = Offer { node, stream, first, messages: messages.collect() };
    actor.exchange(offer).await.unwrap_or_else(|| unsent(first, count))
}

/// Sends this node's next buffered messages to the node that holds the link's connection, and
/// returns that node's response.
pub(super) async fn offer(
    context: &LinkContext,
    stream: u64,
    first: u64,
    items: &[Item],
) -> Receipt {
    let Some(runner) = context.runner() else {
        return unsent(first, items.len());
    };
    let now = Instant::now();
    let life_ms =
        |item: &Item| Some(item.expires_at?.saturating_duration_since(now).as_millis() as u64);
    let has_classes = !context.link.buffer.classes.is_empty();
    let classes = items.iter().filter(|_| has_classes).map(|item| item.class).collect();
    let head =
        (context.common.node_id, stream, first, items.iter().map(life_ms).collect(), classes);
    if runner == context.common.node_id {
        return take(&context.state, head, items.iter().map(|it| it.payload.clone()).collect())
            .await;
    }
    let (head, payloads) = (json(&head), items.iter().map(|item| &*item.payload));
    let request = request(Kind::Offer, &context.link.name, [&*head].into_iter().chain(payloads));
    let answer = ask(context, runner, request, OFFER_LIMIT).await;
    answer.and_then(|answer| parse(&answer)).unwrap_or_default()
}

async fn confirm_here(state: &LinkState, filters: Vec<String>) -> Option<Vec<bool>> {
    let actor = state.mqtt.read().clone()?;
    actor.confirm(filters).await
}

/// Asks the node that holds the link's connection whether, for each local filter, the link has
/// subscribed at the remote. Returns `None` if there is no such node or it does not answer.
pub(crate) async fn confirm(context: &LinkContext, filters: Vec<String>) -> Option<Vec<bool>> {
    let runner = context.runner()?;
    if runner == context.common.node_id {
        return confirm_here(&context.state, filters).await;
    }
    parse(
        &ask(
            context,
            runner,
            request(Kind::Confirm, &context.link.name, [&*json(&filters)]),
            ASK_LIMIT,
        )
        .await?,
    )
}

async fn fetch_here(state: &LinkState, query: Request) -> Result<Bytes, Unanswered> {
    match state.may_fetch() {
        true => state.fetches.ask(query).await,
        false => Err(Unanswered::NotOffered),
    }
}

/// Sends a query for retained messages on the link's connection. A cluster link has one on each node.
pub(crate) async fn fetch(context: &LinkContext, query: Request) -> Result<Bytes, Unanswered> {
    let runner =
        context.link.mqtt.as_ref().map(|_| context.runner().ok_or(Unanswered::Down)).transpose()?;
    let Some(runner) = runner.filter(|it| *it != context.common.node_id) else {
        return fetch_here(&context.state, query).await;
    };
    let request = request(Kind::Fetch, &context.link.name, [&*json(&query)]);
    let answer = ask(context, runner, request, ANSWER_LIMIT).await.unwrap_or_default();
    match answer.first() {
        Some(&ANSWERED) => Ok(answer.slice(1..)),
        _ => Err(parse(&answer).unwrap_or(Unanswered::Down)),
    }
}

async fn ask(context: &LinkContext, runner: u64, request: Bytes, limit: Duration) -> Option<Bytes> {
    let cluster = &context.common.ports.cluster;
    let replaced = async {
        while context.runner() == Some(runner) {
            tokio::time::sleep(TICK).await;
        }
    };
    tokio::select! {
        answer = cluster.ask(runner, request, limit) => answer,
        () = replaced => None,
    }
}

fn without_runner(context: &LinkContext) -> Reason {
    match context.common.ports.cluster.has_quorum() {
        true => {
            Reason::with_detail(ReasonWord::Starting, "no node with a lease owns this link yet")
        }
        false => ReasonWord::NoQuorum.into(),
    }
}

/// Polls the node that holds the link's connection for the link's state. Yields nothing while this
/// node holds the connection itself.
pub(super) fn phases(context: Arc<LinkContext>) -> impl Stream<Item = (Phase, Option<Reason>)> {
    stream::unfold((context, Box::pin(ticks(PHASE_PERIOD))), |(context, mut ticks)| async {
        loop {
            ticks.next().await?;
            let phase = match context.runner() {
                None => (Phase::Disconnected, Some(without_runner(&context))),
                Some(runner) if runner == context.common.node_id => continue,
                Some(runner) => phase_at(&context, runner).await.unwrap_or_else(|| {
                    let detail = "waiting for the node that runs this link";
                    (Phase::Connecting, Some(Reason::with_detail(ReasonWord::Starting, detail)))
                }),
            };
            return Some((phase, (context, ticks)));
        }
    })
}

async fn phase_at(context: &LinkContext, runner: u64) -> Option<(Phase, Option<Reason>)> {
    let answer =
        ask(context, runner, request(Kind::Phase, &context.link.name, []), ASK_LIMIT).await?;
    let (phase, reason): ReportedPhase = parse(&answer)?;
    let reason =
        reason.and_then(|(word, detail)| Some(Reason { word: ReasonWord::parse(&word)?, detail }));
    let cluster = &context.common.ports.cluster;
    let owner = cluster.get(|state| state.cluster().member(runner).map(|it| it.name.to_string()));
    Some((phase, reason.map(|it| with_owner(it, owner.as_deref()))))
}

/// Names the link's owner in a failure to reach the remote, because only that node's path matters.
fn with_owner(mut reason: Reason, owner: Option<&str>) -> Reason {
    if let (ReasonWord::ConnectTimeout | ReasonWord::Unreachable, Some(owner)) =
        (reason.word, owner)
    {
        let cause = reason.detail.map(|it| it + "; ").unwrap_or_default();
        reason.detail = Some(format!("{cause}tried from {owner}, {OWNS_LINK}"));
    }
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_of_the_path_names_the_owner() {
        let detail =
            |word| with_owner(Reason::with_detail(word, "h:1"), Some("n2")).detail.unwrap();
        assert_eq!(detail(ReasonWord::ConnectTimeout), "h:1; tried from n2, which owns this link");
        assert_eq!(detail(ReasonWord::LoginRefused), "h:1");
    }
}
