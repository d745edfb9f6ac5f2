//! One comparison of this cluster's retained messages with the remote's, and its repairs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use spanmq_link_protocol::message::{MessageRecord, Qos, Sender};
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::retained::{Direction, Provenance, Repair, Scope, Value, repair};
use spanmq_state::{Retained, Stamp};

use super::fetch::Fetch;
use crate::client::ordinary::publisher_id;
use crate::context::LinkContext;
use crate::store::Outbound;

/// Topics between two turns of the thread's other tasks.
const PORTION: usize = 128;

/// The local value of a topic, or its deletion, with the time of the write.
struct Ours {
    record: MessageRecord,
    came_over: Option<Arc<str>>,
    provenance: Provenance,
}

/// Returns the topics that were repaired.
pub(super) async fn compare(
    context: &Arc<LinkContext>,
    scope: Scope,
) -> Result<BTreeSet<Arc<str>>, Reason> {
    let link = &context.link;
    let before = context.common.ports.cluster.get(|state| state.retained().clone());
    // What was written just before should have reached the other side.
    tokio::time::sleep(super::PERIOD).await;
    let mut fetch = Fetch::open(context).await?;
    let mut topics = match scope {
        Scope::Topics(topics) => topics,
        Scope::All => {
            let filters: Vec<_> =
                link.prefixes.there(&link.topics).iter().map(ToString::to_string).collect();
            fetch.read(&filters).await?;
            let (context, before, retains) = (context.clone(), before.clone(), fetch.retains);
            tokio::task::spawn_blocking(move || listed(&context, &before, retains))
                .await
                .unwrap_or_default()
        }
    };
    // Brokers cut long answers short, and some answer no wildcard at all. A value counts as missing
    // only after it was asked for by name.
    let missing = topics.iter().filter(|topic| !fetch.found.contains_key(*topic));
    let missing: Vec<_> = missing
        .filter_map(|topic| Some(link.prefixes.outward(topic, None)?.into_owned()))
        .collect();
    fetch.read(&missing).await?;
    fetch.connection.disconnect().await;
    topics.extend(fetch.found.keys().cloned());

    mend(context, &before, fetch, topics).await
}

async fn mend(
    context: &LinkContext,
    before: &Retained,
    mut fetch: Fetch<'_>,
    topics: BTreeSet<Arc<str>>,
) -> Result<BTreeSet<Arc<str>>, Reason> {
    let (link, cluster) = (&context.link, &context.common.ports.cluster);
    let mut repaired = BTreeSet::new();
    for portion in Vec::from_iter(topics).chunks(PORTION) {
        let (mut taken, mut given) = (Vec::new(), Vec::new());
        // A write during the comparison is newer than anything that it has seen.
        for topic in portion
            .iter()
            .filter(|topic| cluster.get(|now| now.retained().stamp(topic)) == before.stamp(topic))
        {
            let (ours, theirs) = (ours(context, before, topic), fetch.found.remove(topic));
            let there = theirs.as_ref().map(|(record, written_ms)| Value {
                payload: &record.payload,
                written_ms: *written_ms,
            });
            match repair(link, fetch.retains, topic, ours.as_ref().map(Ours::value), there) {
                Some(Repair::Take) => {
                    taken.push(adopted(context, topic, theirs, before.stamp(topic)))
                }
                Some(Repair::Give) => given.extend(ours),
                None => continue,
            }
            repaired.insert(topic.clone());
        }
        context
            .state
            .status
            .inbound
            .retained_synced
            .fetch_add((taken.len() + given.len()) as u64, Ordering::Relaxed);
        taken.iter().for_each(|record| super::crossed(context, &record.topic, Direction::In));
        give(context, given).await;
        context.deliver(taken).await?;
        tokio::task::yield_now().await;
    }
    Ok(repaired)
}

/// The local topics where it matters if the remote has no value.
fn listed(context: &LinkContext, retained: &Retained, remote_retains: bool) -> BTreeSet<Arc<str>> {
    let link = &context.link;
    let filters = link.prefixes.here(&link.topics).into_iter();
    let topics = filters
        .flat_map(|filter| retained.page(&filter, 0, usize::MAX).0)
        .map(|(topic, _)| topic.into());
    let matters = |topic: &Arc<str>| {
        let ours = || ours(context, retained, topic);
        link.prefixes.outward(topic, Some(&link.topics)).is_some()
            && repair(link, remote_retains, topic, ours().as_ref().map(Ours::value), None).is_some()
    };
    topics.filter(matters).collect()
}

impl Ours {
    fn value(&self) -> (Value<'_>, Provenance) {
        (
            Value {
                payload: &self.record.payload,
                written_ms: Some(self.record.timestamp_ms.cast_unsigned()),
            },
            self.provenance,
        )
    }
}

fn ours(context: &LinkContext, retained: &Retained, topic: &Arc<str>) -> Option<Ours> {
    let (stamp, name) = (retained.stamp(topic)?, context.link.name.as_str());
    let (mut record, came_over) = match retained.get(topic) {
        Some(stored) if stored.expiry_at_ms.is_some_and(|at| at <= spanmq_clock::wall_ms()) => {
            return None;
        }
        Some(stored) => context.common.ports.cluster.decode(stored)?,
        None => (deletion(context, topic), None),
    };
    if stamp.at_ms > 0 {
        redate(&mut record, stamp.at_ms);
    }
    let is_transit = |link: &str| {
        context.common.registry.get(link).is_some_and(|it| it.entry.read().config.transit)
    };
    let provenance = match came_over.as_deref() {
        link if link == Some(name) || stamp.came_over(Some(name)) => Provenance::ThisLink,
        Some(link) if is_transit(link) => Provenance::Here,
        None if stamp.came_over(None) => Provenance::Here,
        _ => Provenance::OtherLink,
    };
    Some(Ours { record, came_over, provenance })
}

fn deletion(context: &LinkContext, topic: &Arc<str>) -> MessageRecord {
    MessageRecord {
        id: rand::random(),
        qos: Qos::AtLeastOnce,
        from: Sender::Client(publisher_id(&context.link)),
        retain: true,
        dup: false,
        topic: topic.clone(),
        payload: bytes::Bytes::new(),
        timestamp_ms: 0,
        publisher: Default::default(),
        properties: Default::default(),
    }
}

/// The remote's value, dated just late enough to replace ours: a later write may be on its way.
fn adopted(
    context: &LinkContext,
    topic: &Arc<str>,
    theirs: Option<(MessageRecord, Option<u64>)>,
    ours: Option<Stamp>,
) -> MessageRecord {
    let (mut record, written_ms) = theirs.unwrap_or_else(|| (deletion(context, topic), Some(0)));
    let written_ms = written_ms.unwrap_or(record.timestamp_ms.cast_unsigned());
    redate(&mut record, written_ms.max(ours.map_or(0, |stamp| stamp.at_ms.saturating_add(1))));
    record
}

/// Changes when a message was written, but not when it expires.
fn redate(record: &mut MessageRecord, at_ms: u64) {
    let left_s = record.ends_ms().map(|ends| ends.saturating_sub(at_ms).div_ceil(1_000));
    record.properties.message_expiry_interval_s =
        left_s.map(|s| u32::try_from(s).unwrap_or(u32::MAX));
    record.timestamp_ms = i64::try_from(at_ms).unwrap_or(i64::MAX);
}

async fn give(context: &LinkContext, values: Vec<Ours>) {
    if values.is_empty() {
        return;
    }
    let (link, count): (Arc<str>, _) = (context.link.name.as_str().into(), values.len());
    let outbound = move |Ours { record, came_over, .. }| Outbound {
        links: [link.clone()].into(),
        lane: 0,
        record,
        came_over,
    };
    let (tell, told) = tokio::sync::oneshot::channel();
    context.common.store.append(
        count,
        Box::new(|all| all.extend(values.into_iter().map(outbound))),
        Box::new(|kept| drop(tell.send(kept))),
    );
    // What a full buffer refuses is found again by the next comparison.
    let _ = told.await;
}
