//! One comparison of this cluster's retained messages with the remote's.
//!
//! With a SpanMQ remote, it first compares digests, and then reads only the topics that differ.
//! Otherwise it subscribes to the link's filters, and repairs each value as it arrives. It then
//! subscribes by exact name to the local topics that were not received, because some brokers
//! truncate long results and some send no retained messages for wildcards. A value counts as
//! missing at the remote when a known one that was requested after it has arrived and no other
//! follows, or else as `Silences` decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::{
    ReadPlan, Refusal, Scope, Silences, SyncReport, SyncState, Unanswered,
};
use spanmq_topic::{is_subset, union};

use super::digests::{Digests, Memory};
use super::reader::{PACED_QUIET, QUIET, Reader, Sink};
use super::repair::Repairs;
use crate::context::LinkContext;

/// Bytes counted against the retained storage limit for each received message, in addition to its
/// topic and payload.
const RECORD_BYTES: u64 = 64;

/// The state of one comparison of this cluster's retained messages with the remote's. It survives
/// reconnects: after an error, [`Self::run`] resumes it.
pub(super) struct Comparison {
    context: Arc<LinkContext>,
    scope: Scope,
    plan: ReadPlan,
    digests: Digests,
    repairs: Repairs,
    is_by_name: bool,
    /// Whether the remote may have lost its retained messages. If so, local values are also sent
    /// for topics that cannot be compared because the remote denies the subscription.
    is_remote_new: bool,
    /// Payload size and topic of the smallest retained message received from the remote. This topic
    /// is subscribed to again after each batch of subscriptions, so that its message marks the end
    /// of the batch's results.
    sentinel: Option<(usize, String)>,
    /// Whether the sentinel has failed to arrive. It is not used again, because its late arrival
    /// would seem to end a later batch.
    is_sentinel_overdue: bool,
    pub(super) silences: Silences,
    /// Whether wildcard subscriptions have returned any retained message.
    answers_wildcards: bool,
    /// A topic whose retained message the remote returned for an exact subscription but not for a
    /// wildcard one, which proves that its wildcard results are incomplete.
    left_out: Option<String>,
    is_prompt: bool,
    /// How many more bytes of retained messages the remote may send before their total exceeds this
    /// cluster's retained storage limit, which fails the comparison.
    bytes_left: u64,
}

/// The error of a comparison of retained messages that stopped before it was complete.
pub(super) struct Interrupted {
    pub(super) reason: Reason,
    /// Whether the next attempt will put less load on the remote with its subscriptions, and can
    /// therefore start without the retry delay.
    pub(super) has_adapted: bool,
}

impl Comparison {
    pub(super) fn new(
        context: Arc<LinkContext>,
        scope: Scope,
        at_once: usize,
        is_remote_new: bool,
        memory: Memory,
    ) -> Self {
        let (link, mut filters) = (&context.link, Vec::new());
        if scope == Scope::All {
            let sent = link
                .mqtt
                .iter()
                .filter(|it| it.retain)
                .flat_map(|it| link.prefixes.there(&it.send));
            let received = link.prefixes.there(&link.topics);
            let sent: Vec<_> =
                sent.filter(|it| !received.iter().any(|wide| is_subset(it, wide))).collect();
            filters.extend(received.iter().chain(&union(&sent).effective).map(ToString::to_string));
        }
        let plan = ReadPlan::new(at_once, filters.clone());
        let bytes_left =
            context.common.ports.cluster.get(|it| it.cluster().limits().retained_bytes_max);
        Self {
            digests: Digests::new(context.clone(), memory, filters),
            repairs: Repairs::new(context.clone()),
            context,
            scope,
            plan,
            is_by_name: false,
            is_remote_new,
            sentinel: None,
            is_sentinel_overdue: false,
            silences: Silences::default(),
            answers_wildcards: false,
            left_out: None,
            is_prompt: false,
            bytes_left,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.scope == Scope::All
    }

    /// The number of simultaneous subscriptions that the remote allows.
    pub(super) fn at_once(&self) -> usize {
        self.plan.at_once
    }

    pub(super) fn into_repaired(self) -> BTreeSet<Arc<str>> {
        self.repairs.done
    }

    /// Runs or resumes the comparison. Returns `Ok(Some(reason))` if it finished, but this cluster
    /// may still lack some of the remote's retained messages.
    pub(super) async fn run(&mut self) -> Result<Option<Reason>, Interrupted> {
        self.report(SyncState::Comparing);
        self.repairs.begin();
        // Let recent retained writes cross the link first, or they would look like differences.
        tokio::time::sleep(super::PERIOD).await;
        let context = self.context.clone();
        let result = match Reader::open(&context).await {
            Err(reason) => Err(Interrupted { reason, has_adapted: false }),
            Ok(mut reader) => self.read(&mut reader).await.map_err(|reason| {
                let (held, unanswered) = (reader.held.len(), reader.unanswered());
                let has_adapted =
                    self.plan.interrupted(reason.word, held + unanswered, unanswered > 0);
                Interrupted { reason, has_adapted }
            }),
        };
        let result = result.map(|()| self.shortcoming());
        self.report(if matches!(result, Ok(None)) {
            SyncState::Complete
        } else {
            SyncState::Incomplete
        });
        result
    }

    pub(super) fn report(&self, state: SyncState) {
        if self.is_full() {
            let received = (self.plan.seen.len() + self.digests.unread) as u64;
            let repaired = self.repairs.done.len() as u64;
            self.context.state.warnings.lock().retained_sync =
                Some(SyncReport { state, received, repaired });
        }
    }

    async fn read(&mut self, reader: &mut Reader<'_>) -> Result<(), Reason> {
        (self.repairs.remote_retains, self.is_prompt) = (reader.retains, reader.is_prompt);
        self.digests.run(reader, &mut self.plan, &mut self.repairs).await?;
        loop {
            if !self.is_by_name {
                while self.read_filters(reader).await? {}
                self.list_names().await?;
            }
            while self.read_names(reader).await? {}
            if !self.digests.download_if_denied(&mut self.plan) {
                break;
            }
            self.is_by_name = false;
        }
        self.digests.finish(&self.plan, &self.repairs);
        let is_silent = self.plan.seen.is_empty() || self.is_sentinel_overdue;
        let may_be_slow = !reader.is_prompt && reader.retains;
        if is_silent && may_be_slow && !self.context.link.topics.is_empty() {
            self.silences.note(Instant::now(), Unanswered::Filters);
        }
        Ok(())
    }

    /// The size of the next batch, which leaves one subscription for the sentinel.
    fn batch_size(&self, reader: &Reader<'_>) -> usize {
        (self.plan.at_once - usize::from(!reader.is_prompt)).max(1)
    }

    /// Requests the sentinel and waits for it. Returns whether it has arrived, which shows that the
    /// remote is answering subscriptions.
    async fn await_sentinel(&mut self, reader: &mut Reader<'_>) -> Result<bool, Reason> {
        let can_ask = !self.is_sentinel_overdue && reader.held.len() < self.plan.at_once;
        let Some((_, topic)) = self.sentinel.clone().filter(|_| can_ask) else { return Ok(false) };
        reader.expected.insert(topic.clone());
        reader.subscribe(std::slice::from_ref(&topic), self).await?;
        if reader.refused.pop().is_some() {
            return Ok(false);
        }
        reader.until_quiet(PACED_QUIET, |it| !it.expected.contains(&topic), self).await?;
        self.is_sentinel_overdue = reader.expected.contains(&topic);
        Ok(!self.is_sentinel_overdue)
    }

    /// Fetches the remote's retained messages for as many filters as its subscription limit allows.
    /// Subscribes to one filter at a time, so that their results do not overflow the session's
    /// queue at the remote. Returns false if no filters were left.
    async fn read_filters(&mut self, reader: &mut Reader<'_>) -> Result<bool, Reason> {
        let filters = self.plan.next(if reader.is_prompt { 1 } else { self.batch_size(reader) });
        let mut cut_short = Vec::new();
        for filter in &filters {
            reader.has_dropped = false;
            reader.subscribe(std::slice::from_ref(filter), self).await?;
            if self.note_refusals(reader) {
                break;
            }
            if filter.contains(['+', '#']) {
                reader.until_quiet(QUIET, |_| false, self).await?;
                cut_short.extend(reader.has_dropped.then_some(filter));
            }
        }
        if !reader.is_prompt && !reader.held.is_empty() {
            let is_named = |filter: &&String| !filter.contains(['+', '#']);
            let (count, names) = (reader.held.len(), reader.held.iter().filter(is_named));
            let has_wildcards = names.clone().count() < count;
            reader.expected = names.filter(|it| !self.plan.seen.contains(*it)).cloned().collect();
            reader
                .until_quiet(PACED_QUIET, |it| !has_wildcards && it.expected.is_empty(), self)
                .await?;
            self.await_sentinel(reader).await?;
        } else if !reader.held.is_empty() && !reader.held.iter().any(|it| it.contains(['+', '#'])) {
            reader.until_quiet(QUIET, |_| false, self).await?;
        }
        reader.held.iter().for_each(|filter| self.plan.done(filter));
        cut_short.into_iter().for_each(|filter| self.plan.cut_short(filter));
        self.release(reader).await?;
        Ok(!filters.is_empty())
    }

    /// Unsubscribes from all filters, unless the connection is about to close anyway.
    async fn release(&mut self, reader: &mut Reader<'_>) -> Result<(), Reason> {
        let is_last = self.is_by_name && self.plan.next(1).is_empty();
        if reader.held.is_empty() || is_last { Ok(()) } else { reader.unsubscribe_all(self).await }
    }

    /// Records refused subscriptions. Returns whether the remote's subscription limit was reached.
    fn note_refusals(&mut self, reader: &mut Reader<'_>) -> bool {
        let (granted, refused) = (reader.held.len(), std::mem::take(&mut reader.refused));
        let refusals =
            refused.iter().map(|(filter, code)| self.plan.refused(filter, *code, granted));
        refusals.filter(|refusal| *refusal == Refusal::OverQuota).count() > 0
    }

    async fn list_names(&mut self) -> Result<(), Reason> {
        let topics = match &self.scope {
            Scope::Topics(topics) => topics.clone(),
            Scope::All => self.repairs.listed(self.digests.searched.clone()).await,
        };
        let prefixes = &self.context.link.prefixes;
        let names =
            topics.iter().filter_map(|topic| Some(prefixes.outward(topic, None)?.into_owned()));
        let (unreadable, names): (Vec<_>, Vec<_>) = names
            .chain(self.digests.to_read.iter().cloned())
            .filter(|name| !self.plan.seen.contains(name))
            .partition(|it| self.plan.is_denied(it));
        self.send_unreadable(unreadable).await?;
        self.plan.add(names);
        (self.is_by_name, self.answers_wildcards) = (true, !self.plan.seen.is_empty());
        Ok(())
    }

    async fn send_unreadable(&mut self, mut names: Vec<String>) -> Result<(), Reason> {
        let link = &self.context.link;
        names.retain(|name| {
            self.is_remote_new && link.prefixes.inward(name, Some(&link.topics)).is_none()
        });
        self.repairs.missing(&names).await
    }

    /// Subscribes to the next batch of topics without wildcards. Returns false if none were left.
    async fn read_names(&mut self, reader: &mut Reader<'_>) -> Result<bool, Reason> {
        let names = self.plan.next(self.batch_size(reader));
        if names.is_empty() {
            return Ok(false);
        }
        (reader.expected, reader.has_dropped) = (names.iter().cloned().collect(), false);
        reader.subscribe(&names, self).await?;
        let denied_before = self.plan.denied.len();
        let is_over_quota = self.note_refusals(reader);
        let is_open = |it: &Reader<'_>| names.iter().any(|name| it.expected.contains(name));
        // A comparison of a few topics has time to wait for a remote that rate-limits its answers.
        let is_paced = !reader.is_prompt && !is_over_quota;
        let has_time = is_paced && !self.is_full() && self.sentinel.is_none();
        reader
            .until_quiet(if has_time { PACED_QUIET } else { QUIET }, |it| !is_open(it), self)
            .await?;
        let is_answered = reader.is_prompt
            || (is_paced && is_open(reader) && self.await_sentinel(reader).await?);
        // EMQX 6.2 paces each subscription by itself, so the sentinel can overtake earlier answers.
        let link = self.context.link.clone();
        let is_received = |name: &String| link.prefixes.inward(name, Some(&link.topics)).is_some();
        if is_answered && !reader.is_prompt {
            let is_done = |it: &Reader<'_>| {
                !names.iter().any(|name| it.expected.contains(name) && is_received(name))
            };
            reader.until_quiet(PACED_QUIET, is_done, self).await?;
        }
        // SpanMQ leaves a stored value out if a live message has just replaced it.
        let written = std::mem::take(&mut reader.written);
        let may_exist =
            |name: &String| reader.is_prompt && written.contains(name) && is_received(name);
        let (missing, found): (Vec<_>, Vec<_>) = names
            .into_iter()
            .filter(|it| reader.held.contains(it))
            .partition(|it| !self.plan.seen.contains(it) && !may_exist(it));
        found.iter().for_each(|name| self.plan.done(name));
        if reader.has_dropped && self.plan.at_once > 1 {
            self.plan.at_once /= 2;
        } else if !is_over_quota {
            if is_answered {
                self.repairs.missing(&missing).await?;
            } else {
                self.repairs.unanswered(&missing, self.is_remote_new, &mut self.silences).await?;
            }
            missing.iter().for_each(|name| self.plan.done(name));
        }
        self.send_unreadable(self.plan.denied.get(denied_before..).unwrap_or_default().to_vec())
            .await?;
        self.report(SyncState::Comparing);
        self.release(reader).await?;
        Ok(true)
    }

    fn shortcoming(&self) -> Option<Reason> {
        let link = &self.context.link;
        let received = link.prefixes.there(&link.topics);
        let is_received = |filter: &&String| received.iter().any(|wide| is_subset(filter, wide));
        if let Some(filter) = self.plan.denied.iter().find(is_received) {
            let detail = format!("the remote refuses the subscription to {filter}");
            return Some(Reason::with_detail(ReasonWord::RetainedSyncFailed, &detail));
        }
        let count = self.plan.seen.len();
        match (self.plan.truncated.iter().find(is_received), &self.left_out) {
            (None, Some(topic)) if !self.answers_wildcards => {
                Some(Reason::with_detail(ReasonWord::RetainedWildcardsIgnored, topic))
            }
            (Some(what), _) | (None, Some(what)) => {
                let detail =
                    format!("received {count} values; the result for {what} was incomplete");
                Some(Reason::with_detail(ReasonWord::RetainedSyncIncomplete, &detail))
            }
            (None, None) => self
                .silences
                .retry_at(Instant::now())
                .map(|_| ReasonWord::RetainedSyncUnconfirmed.into()),
        }
    }
}

impl Sink for Comparison {
    async fn take(&mut self, mut values: Vec<MessageRecord>) -> Result<(), Reason> {
        values.retain(|value| !self.plan.seen.contains(&*value.topic));
        let topics: Vec<_> = values.iter().map(|value| value.topic.to_string()).collect();
        for value in &values {
            let bytes = RECORD_BYTES + (value.topic.len() + value.payload.len()) as u64;
            self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(|| {
                Reason::with_detail(
                    ReasonWord::BufferFull,
                    "the remote's retained messages exceed this cluster's limit",
                )
            })?;
            if self.sentinel.as_ref().is_none_or(|(bytes, _)| value.payload.len() < *bytes) {
                self.sentinel = Some((value.payload.len(), value.topic.to_string()));
            }
            // Record a topic as omitted from the wildcard results only if the link receives that
            // topic and, if wildcards returned anything, its local value came from the remote.
            let is_evidence = self.is_by_name && self.is_full() && !self.is_prompt;
            if is_evidence
                && self.left_out.is_none()
                && self.repairs.is_from_remote(&value.topic, self.answers_wildcards)
            {
                self.left_out = Some(value.topic.to_string());
            }
        }
        self.repairs.found(values).await?;
        self.plan.seen.extend(topics);
        self.report(SyncState::Comparing);
        Ok(())
    }
}
