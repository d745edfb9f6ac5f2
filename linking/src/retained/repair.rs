//! Reconciles the local and the remote retained value of a topic, once the remote's is known.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use spanmq_clock::{corrected_ms, expiry_clock_ms, shift_ms};
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::crossing::{self, Trail};
use spanmq_link_protocol::message::{MessageRecord, Qos, Sender};
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::retained::{
    Direction, Local, Provenance, Repair, Silences, Unanswered, Value, repair,
};
use spanmq_queue::{IdFlag, Outcome};
use spanmq_state::command::{RetainedCommand, RetainedRef};
use spanmq_state::{Command, Retained, Stamp};
use spanmq_topic::matches;

use crate::client::Login;
use crate::context::{Common, LinkContext};
use crate::store::Outbound;

/// Number of topics to process before yielding to the thread's other tasks.
const PORTION: usize = 128;

/// A topic's retained message in this cluster, or its deletion or expiry, with the time of the write.
pub(super) struct Ours {
    pub(super) record: MessageRecord,
    came_over: Option<Arc<str>>,
    pub(super) provenance: Provenance,
    stamp: Stamp,
}

/// A local topic name, with the remote's retained message for it (if any) and the time at which
/// that message was written.
type Theirs = (Arc<str>, Option<(MessageRecord, Option<u64>)>);

/// Resolves the differences between local and remote retained messages that one comparison finds.
pub(super) struct Repairs {
    context: Arc<LinkContext>,
    /// A snapshot of the local retained messages, taken before reading the remote's.
    pub(super) before: Retained,
    pub(super) remote_retains: bool,
    /// The local topics whose retained message differed from the remote's and was reconciled.
    pub(super) done: BTreeSet<Arc<str>>,
}

impl Repairs {
    pub(super) fn new(context: Arc<LinkContext>) -> Self {
        Self { context, before: Retained::default(), remote_retains: true, done: BTreeSet::new() }
    }

    /// Takes a snapshot of the local retained messages. Call it each time before a connection
    /// starts to read the remote's retained messages.
    pub(super) fn begin(&mut self) {
        self.before = self.context.common.ports.cluster.get(|state| state.retained().clone());
    }

    /// The local topics that must be reconciled if the remote has no retained message for them.
    /// Leaves out those that match one of the remote's filters in `except`.
    pub(super) async fn listed(&self, except: Vec<String>) -> BTreeSet<Arc<str>> {
        let (context, before, retains) =
            (self.context.clone(), self.before.clone(), self.remote_retains);
        spanmq_host::spawn_blocking(move || listed(&context, &before, retains, &except))
            .await
            .unwrap_or_default()
    }

    /// Whether `topic`, a name at the remote, is among the topics that the link receives. With
    /// `only_synced`, the local retained message must also have been received over this link.
    pub(super) fn is_from_remote(&self, topic: &str, only_synced: bool) -> bool {
        let link = &self.context.link;
        let Some(topic) = link.prefixes.inward(topic, Some(&link.topics)) else { return false };
        let ours = || ours(&self.context, &self.before, &topic.into());
        !only_synced || ours().is_some_and(|ours| ours.provenance == Provenance::ThisLink)
    }

    /// Reconciles the local retained messages with `values`, which were read from the remote.
    pub(super) async fn found(&mut self, values: Vec<MessageRecord>) -> Result<(), Reason> {
        let LinkContext { link, common, .. } = &*self.context;
        let entered = values.into_iter().filter_map(|mut record| {
            let Trail { written_ms, is_will, .. } = Trail::of(&record).unwrap_or_default();
            // A copied will must not supersede the wills of other clients.
            if is_will {
                record.id = IdFlag::Will.set(record.id);
            }
            // Clear the list of clusters that the retained message has passed through, or loop
            // detection would drop a message that originated in this cluster.
            Trail::default().put_on(&mut record);
            let topic = match crossing::enter(link, &mut record, &common.registry.signature) {
                Ok(()) => record.topic.clone(),
                Err(_) => link.prefixes.inward(&record.topic, Some(link.send()?))?.into(),
            };
            Some((topic, Some((MessageRecord { qos: Qos::AtLeastOnce, ..record }, written_ms))))
        });
        self.repair(entered.collect()).await
    }

    /// Reconciles the topics for which the remote has no retained message. `topics` are their names
    /// at the remote.
    pub(super) async fn missing(&mut self, topics: &[String]) -> Result<(), Reason> {
        let local = topics.iter().filter_map(|it| self.context.link.prefixes.inward(it, None));
        self.repair(local.map(|topic| (topic.into(), None)).collect()).await
    }

    /// Handles topics for which the remote has sent nothing, perhaps only because it is slow. Such a
    /// topic counts as missing at once only if sending our value is safe or urgent: the link does not
    /// receive the topic, or the remote may have lost its data.
    pub(super) async fn unanswered(
        &mut self,
        topics: &[String],
        is_remote_new: bool,
        silences: &mut Silences,
    ) -> Result<(), Reason> {
        let link = &self.context.link;
        let is_missing = |topic: &Arc<str>| {
            let Some(ours) = ours(&self.context, &self.before, topic) else { return false };
            match repair(link, self.remote_retains, topic, Some(ours.against(link, None)), None) {
                None => false,
                Some(Repair::Give) if is_remote_new || !crossing::receives(link, topic) => true,
                Some(_) => {
                    let written_ms = ours.record.timestamp_ms.cast_unsigned();
                    silences.note(Instant::now(), Unanswered::Topic(topic.clone(), written_ms))
                }
            }
        };
        let local = topics.iter().filter_map(|it| link.prefixes.inward(it, None)).map(Arc::from);
        let missing = local.filter(is_missing).map(|topic| (topic, None)).collect();
        self.repair(missing).await
    }

    async fn repair(&mut self, topics: Vec<Theirs>) -> Result<(), Reason> {
        let (context, before) = (&*self.context, &self.before);
        // Skip topics whose local retained message changed since the snapshot, because that write
        // is newer than both of the messages being compared.
        let stamp_now =
            |topic: &str| context.common.ports.cluster.get(|now| now.retained().stamp(topic));
        let mut topics =
            topics.into_iter().filter(|(it, _)| stamp_now(it) == before.stamp(it)).peekable();
        loop {
            context.common.ports.cluster.flush_retained().await;
            if topics.peek().is_none() {
                return Ok(());
            }
            let (mut taken, mut given, mut matched) = (Vec::new(), Vec::new(), Vec::new());
            for (topic, theirs) in topics.by_ref().take(PORTION) {
                let ours = ours(context, before, &topic);
                let there = theirs.as_ref().map(|(record, written_ms)| Value {
                    payload: &record.payload,
                    written_ms: *written_ms,
                });
                let here = ours.as_ref().map(|it| it.against(&context.link, there));
                if here.zip(there).is_some_and(|(here, there)| is_new_match(here, there)) {
                    let revision = before.get(&topic).map(|it| it.revision);
                    matched.extend(
                        revision.map(|revision| RetainedRef { topic: topic.clone(), revision }),
                    );
                }
                let decision = repair(&context.link, self.remote_retains, &topic, here, there);
                let ours_at = here.map(|it| (it.value.written_ms, it.provenance));
                let theirs_at = there.map(|it| it.written_ms);
                tracing::debug!(%topic, ?ours_at, ?theirs_at, ?decision, "compared a retained value");
                match decision {
                    Some(Repair::Take) => {
                        taken.push(adopted(context, &topic, theirs, before.stamp(&topic)))
                    }
                    Some(Repair::Give) => given.extend(ours),
                    None => continue,
                }
                self.done.insert(topic);
            }
            let count = (taken.len() + given.len()) as u64;
            context.state.status.inbound.retained_synced.fetch_add(count, Ordering::Relaxed);
            taken.iter().for_each(|record| super::crossed(context, &record.topic, Direction::In));
            // The next comparison finds the values that the buffer refuses, and sends them again.
            give(context, given).await;
            context.deliver(taken).await?;
            note_matches(context, matched).await;
            tokio::task::yield_now().await;
        }
    }
}

fn listed(
    context: &LinkContext,
    retained: &Retained,
    remote_retains: bool,
    except: &[String],
) -> BTreeSet<Arc<str>> {
    let link = &context.link;
    let filters = [Some(&link.topics), link.send()].into_iter().flatten();
    let topics = filters
        .flat_map(|filters| link.prefixes.here(filters))
        .flat_map(|filter| retained.page(&filter, 0, usize::MAX).0)
        .map(|(topic, _)| topic.into());
    let matters = |topic: &Arc<str>| {
        let ours = ours(context, retained, topic);
        repair(link, remote_retains, topic, ours.as_ref().map(|it| it.against(link, None)), None)
            .is_some()
    };
    let is_excepted = |topic: &Arc<str>| {
        let name = link.prefixes.outward(topic, None);
        name.is_some_and(|name| except.iter().any(|filter| matches(&name, filter)))
    };
    topics.filter(|topic| !is_excepted(topic) && matters(topic)).collect()
}

impl Ours {
    /// Our side in a comparison with `theirs`.
    fn against(&self, link: &LinkConfig, theirs: Option<Value<'_>>) -> Local<'_> {
        let written_ms = Some(self.record.timestamp_ms.cast_unsigned());
        let is_copied = |it: Value<'_>| self.stamp.follows_copy(&link.name, it.payload);
        Local {
            value: Value { payload: &self.record.payload, written_ms },
            provenance: self.provenance,
            is_remote_unchanged: theirs.is_some_and(is_copied),
            expired_crc: (self.record.payload.is_empty() && !self.stamp.is_deletion())
                .then(|| self.stamp.payload_crc()),
        }
    }
}

/// Whether a remote without dates has our own value, and the store does not know that yet.
fn is_new_match(ours: Local<'_>, theirs: Value<'_>) -> bool {
    let is_known = ours.is_remote_unchanged || ours.provenance == Provenance::ThisLink;
    !is_known && theirs.written_ms.is_none() && ours.value.payload == theirs.payload
}

/// Records that the remote has these values too, so that they cannot replace later writes. After a
/// failure, the next comparison tries again.
async fn note_matches(context: &LinkContext, messages: Vec<RetainedRef>) {
    let ports = &context.common.ports;
    if !messages.is_empty() {
        let matched =
            RetainedCommand::Matched { link: context.link.name.as_str().into(), messages };
        drop(ports.learnt.propose(vec![Command::Retained(matched)]).await);
    }
}

pub(super) fn ours(context: &LinkContext, retained: &Retained, topic: &Arc<str>) -> Option<Ours> {
    let (stamp, name) = (retained.stamp(topic)?, context.link.name.as_str());
    let (mut record, came_over) = match retained.get(topic) {
        Some(stored) if !stored.has_expired(expiry_clock_ms(), shift_ms) => {
            context.common.ports.cluster.decode(stored)?
        }
        Some(_) if !stamp.deletes_at_expiry() => return None,
        _ => (deletion(&context.link, topic, stamp.writer.is_will), None),
    };
    if stamp.at_ms > 0 {
        let reported_ms = Trail::of(&record).and_then(|trail| trail.written_ms);
        redate(&mut record, stamp.shared_date_ms(corrected_ms(stamp.at_ms), reported_ms));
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
    Some(Ours { record, came_over, provenance, stamp })
}

/// The names of the links whose messages may be forwarded over other links.
pub(crate) fn transit_links(common: &Common) -> Vec<String> {
    let links = common.registry.all().into_iter().map(|it| it.entry.read().config.clone());
    links.filter(|link| link.transit).map(|link| link.name.clone()).collect()
}

/// The provenance that [`ours`] gives, from the stamp alone, so that no payload is read.
pub(crate) fn provenance(link: &LinkConfig, transit_links: &[String], stamp: Stamp) -> Provenance {
    if stamp.came_over(Some(&link.name)) {
        Provenance::ThisLink
    } else if stamp.came_over(None) || transit_links.iter().any(|it| stamp.came_over(Some(it))) {
        Provenance::Here
    } else {
        Provenance::OtherLink
    }
}

/// The deletion of `topic`. One that repeats an empty will must not supersede the wills of other clients.
pub(crate) fn deletion(link: &LinkConfig, topic: &Arc<str>, is_will: bool) -> MessageRecord {
    empty_message(Login::publisher_id(link), topic, is_will)
}

pub(crate) fn empty_message(from: Arc<str>, topic: &Arc<str>, is_will: bool) -> MessageRecord {
    let id = rand::random();
    MessageRecord {
        id: if is_will { IdFlag::Will.set(id) } else { id },
        qos: Qos::AtLeastOnce,
        from: Sender::Client(from),
        retain: true,
        dup: false,
        topic: topic.clone(),
        payload: bytes::Bytes::new(),
        timestamp_ms: 0,
        publisher: Default::default(),
        properties: Default::default(),
    }
}

/// Returns the remote's retained message, or a deletion, to store locally. Its timestamp is raised
/// only as far as needed to replace the local message, so that a later write in transit still wins.
fn adopted(
    context: &LinkContext,
    topic: &Arc<str>,
    theirs: Option<(MessageRecord, Option<u64>)>,
    ours: Option<Stamp>,
) -> MessageRecord {
    let (mut record, written_ms) =
        theirs.unwrap_or_else(|| (deletion(&context.link, topic, false), Some(0)));
    let written_ms = written_ms.unwrap_or(record.timestamp_ms.cast_unsigned());
    date_after(&mut record, written_ms, ours);
    record
}

/// Dates a copied message so that it replaces `ours`. If it takes its date from a will, it counts as a
/// will too. Nobody has written it at that date, so it must not supersede the wills of other clients.
fn date_after(record: &mut MessageRecord, written_ms: u64, ours: Option<Stamp>) {
    let later = ours.filter(|stamp| stamp.at_ms >= written_ms);
    if later.is_some_and(|stamp| stamp.writer.is_will) {
        record.id = IdFlag::Will.set(record.id);
    }
    redate(record, later.map_or(written_ms, |stamp| stamp.at_ms.saturating_add(1)));
}

/// Changes a message's timestamp while keeping its absolute expiry time.
pub(crate) fn redate(record: &mut MessageRecord, at_ms: u64) {
    let left_s = record.ends_ms().map(|ends| ends.saturating_sub(at_ms).div_ceil(1_000));
    record.properties.message_expiry_interval_s =
        left_s.map(|s| u32::try_from(s).unwrap_or(u32::MAX));
    record.timestamp_ms = i64::try_from(at_ms).unwrap_or(i64::MAX);
}

/// Sends the stored values of these local topics again, as new messages. Returns the topics that the
/// buffer has refused.
pub(crate) async fn send_again(context: &LinkContext, topics: Vec<Arc<str>>) -> BTreeSet<Arc<str>> {
    if topics.is_empty() {
        return BTreeSet::new();
    }
    let stored = context.common.ports.cluster.get(|state| state.retained().clone());
    let values = topics.iter().filter_map(|topic| ours(context, &stored, topic));
    let mut values = Vec::from_iter(values.filter(|it| it.provenance == Provenance::Here));
    for MessageRecord { id, .. } in values.iter_mut().map(|it| &mut it.record) {
        // A repeated will must not supersede the wills of other clients at the remote.
        let new = rand::random();
        *id = if IdFlag::Will.is_set(id) { IdFlag::Will.set(new) } else { new };
    }
    append(context, values, true).await.into_iter().collect()
}

/// Appends the values to the link's buffer, and returns the topics of those that it has refused.
pub(super) async fn give(context: &LinkContext, values: Vec<Ours>) -> Vec<Arc<str>> {
    append(context, values, false).await
}

async fn append(context: &LinkContext, values: Vec<Ours>, is_repeat: bool) -> Vec<Arc<str>> {
    if values.is_empty() {
        return Vec::new();
    }
    let (link, count): (Arc<str>, _) = (context.link.name.as_str().into(), values.len());
    let topics = Vec::from_iter(values.iter().map(|it| it.record.topic.clone()));
    let outbound = move |Ours { record, came_over, stamp, .. }| Outbound {
        links: [link.clone()].into(),
        lane: 0,
        record,
        came_over,
        stored_ms: Some(stamp.at_ms).filter(|it| *it > 0),
        is_repeat,
    };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    context.common.store.append(
        count,
        Box::new(|all| all.extend(values.into_iter().map(outbound))),
        Box::new(|kept| drop(sender.send(kept))),
    );
    let mut outcomes = receiver.await.unwrap_or_default().into_iter();
    let is_refused = |_: &_| outcomes.next().is_none_or(|it| matches!(it, Outcome::Refused(_)));
    topics.into_iter().filter(is_refused).collect()
}

#[cfg(test)]
mod tests {
    use spanmq_link_protocol::config::{ParseContext, parse_create};
    use spanmq_state::Writer;

    use super::*;

    /// The date and will flag of a deletion from `written_ms` that replaces a local value from time 100.
    fn copied(written_ms: u64, is_will: bool) -> (i64, bool) {
        let mut record = MessageRecord {
            id: [1; 16],
            qos: Qos::AtLeastOnce,
            from: Sender::Client("link".into()),
            retain: true,
            dup: false,
            topic: "wills".into(),
            payload: bytes::Bytes::new(),
            timestamp_ms: 0,
            publisher: Default::default(),
            properties: Default::default(),
        };
        let ours = Stamp::new(100, Some("eu"), "sensor", b"offline");
        date_after(&mut record, written_ms, Some(ours.by(Writer { is_will, ..Writer::default() })));
        (record.timestamp_ms, IdFlag::Will.is_set(&record.id))
    }

    #[test]
    fn deletion_that_repeats_an_empty_will_counts_as_a_will() {
        let link = serde_json::json!({ "name": "b", "server": "b", "topics": [] });
        let link = parse_create(&link, ParseContext { local_cluster: "a" }).unwrap();
        for is_will in [false, true] {
            assert_eq!(IdFlag::Will.is_set(&deletion(&link, &"wills".into(), is_will).id), is_will);
        }
    }

    #[test]
    fn copy_that_takes_its_date_from_a_will_counts_as_a_will() {
        assert_eq!([copied(0, true), copied(100, true)], [(101, true); 2]);
        assert_eq!([copied(0, false), copied(101, true)], [(101, false); 2]);
    }
}
