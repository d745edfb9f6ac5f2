//! Compares the remote's answers for one filter with this cluster's store. It reads the store in pieces, and
//! may read payloads from disk, so call it on a thread that may block.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use spanmq_clock::{corrected_ms, expiry_clock_ms, shift_ms};
use spanmq_link_protocol::crossing::{self, Trail};
use spanmq_link_protocol::message::{MessageRecord, Sender};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::digest::Content;
use spanmq_link_protocol::retained::fetch::{Ask, Part, Reading, Value, Write, key, takes};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_state::{RetainedMessage, Revision, Stamp, State};
use spanmq_topic::TopicFilter;

use crate::client::Login;
use crate::context::LinkContext;
use crate::retained::entries::{deletions, section};
use crate::retained::repair::deletion;

/// A value or deletion to store, and the stamp of the write that it replaces.
pub(super) type Taken = (MessageRecord, Option<Stamp>);

pub(super) struct Copies {
    /// The filter, as topics are named here.
    filter: Option<TopicFilter>,
    reading: Reading,
    /// The revision and the tombstones before the first query. Later writes are newer than its answer.
    since: Revision,
    deleted: HashMap<Arc<str>, Stamp>,
    /// Whether the last answer had a value.
    pub(super) has_advanced: bool,
}

impl Copies {
    pub(super) fn of(
        context: &LinkContext,
        there: &TopicFilter,
        bytes_max: usize,
        revision: Option<u64>,
    ) -> Self {
        let (link, cluster) = (&context.link, &context.common.ports.cluster);
        let (filter, since) = (link.prefixes.to_local_filter(there), cluster.get(State::applied));
        let deleted = filter.iter().flat_map(|it| deletions(&**cluster, it)).collect();
        let (mut shared, mut own_since_ms) = (Vec::new(), None::<u64>);
        for (topic, key, stamp, _) in values(context, filter.as_ref()) {
            let is_copy = stamp.came_over(Some(&link.name));
            // The remote of an MQTT link stores what the link sends like any other value.
            let is_sent = || {
                link.mqtt.as_ref().is_some_and(|it| it.retain)
                    && stamp.came_over(None)
                    && link.may_send(&topic)
            };
            if is_copy || is_sent() {
                shared.push((key, crc_of(stamp)));
            }
            if !is_copy {
                own_since_ms = own_since_ms.into_iter().chain([date_ms(stamp)]).min();
            }
        }
        let reading = Reading::new(shared, bytes_max, own_since_ms, revision);
        Self { filter, reading, since, deleted, has_advanced: false }
    }

    pub(super) fn ask(&self) -> &Ask {
        self.reading.ask()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.reading.is_complete()
    }

    pub(super) fn is_partial(&self) -> bool {
        self.reading.is_partial()
    }

    /// Adds to `taken` what an answer changes. `now_ms` is the remote's time.
    pub(super) fn compare(
        &mut self,
        context: &LinkContext,
        part: Part,
        now_ms: u64,
        taken: &mut Vec<Taken>,
    ) {
        let theirs = self.reading.answered(part);
        self.has_advanced = !theirs.is_empty();
        taken.extend(theirs.into_iter().filter_map(|value| self.decide(context, value, now_ms)));
        if !self.reading.has_differences() {
            return;
        }
        for (topic, key, stamp, revision) in values(context, self.filter.as_ref()) {
            if revision <= self.since
                && stamp.came_over(Some(&context.link.name))
                && self.reading.is_gone(key)
            {
                // Nobody has written anything, so the deletion only just follows the copy.
                let timestamp_ms = stamp.at_ms.saturating_add(1).cast_signed();
                taken.push((
                    MessageRecord {
                        timestamp_ms,
                        ..deletion(&context.link, &topic, stamp.writer.is_will)
                    },
                    Some(stamp),
                ));
            }
        }
    }

    fn decide(&mut self, context: &LinkContext, value: Value, now_ms: u64) -> Option<Taken> {
        let (link, cluster) = (&context.link, &context.common.ports.cluster);
        let limits = DecodeLimits::for_message_limit(
            context.common.packet_bytes_max.load(Ordering::Relaxed),
        );
        let mut record = MessageRecord::decode(value.message.into(), limits).ok()?.message;
        self.reading.saw(key(&record.topic));
        if value.is_askers {
            Trail::default().put_on(&mut record);
        }
        crossing::enter(link, &mut record, &context.common.registry.signature).ok()?;
        let topic = &*record.topic;
        self.filter.as_ref().filter(|it| it.matches(topic))?;
        let (stored, stamp) =
            cluster.get(|it| (it.retained().get(topic).cloned(), it.retained().stamp(topic)));
        let is_rewritten = match &stored {
            Some(stored) => stored.revision > self.since,
            None => stamp.is_some() && stamp.as_ref() != self.deleted.get(topic),
        };
        let has_expired =
            stored.as_ref().is_some_and(|it| it.has_expired(expiry_clock_ms(), shift_ms));
        let crc = Stamp::new(0, None, "", &record.payload).payload_crc();
        let is_equal = match stored.as_ref().filter(|_| !has_expired) {
            Some(stored) => has_payload(context, stored, &record, crc),
            None => record.payload.is_empty(),
        };
        let ours = stamp.filter(|it| !has_expired || it.deletes_at_expiry()).map(|it| Write {
            date_ms: date_ms(it),
            crc: it.payload_crc(),
            is_copy: it.came_over(Some(&link.name)),
            is_restored: false,
        });
        let theirs = Write {
            date_ms: record.timestamp_ms.cast_unsigned(),
            crc,
            is_copy: value.is_askers,
            is_restored: value.is_restored,
        };
        if is_rewritten || is_equal || !takes(ours, theirs) {
            return None;
        }
        if link.mqtt.is_some() {
            record.from = Sender::Client(Login::publisher_id(link));
        }
        // Subscribers that have got the former copy must find this one later.
        let at_ms =
            theirs.date_ms.max(ours.map_or(0, |it| it.date_ms.saturating_add(it.is_copy.into())));
        // Keep the time that the value has left, whatever the clocks say.
        let age_ms = expiry_clock_ms().saturating_sub(at_ms);
        let interval_s =
            record.ends_ms().map(|it| (it.saturating_sub(now_ms) + age_ms).div_ceil(1_000));
        record.properties.message_expiry_interval_s =
            interval_s.map(|it| it.try_into().unwrap_or(u32::MAX));
        Some((MessageRecord { timestamp_ms: at_ms.cast_signed(), ..record }, stamp))
    }
}

/// The local topic, the key, the stamp and the revision of each value that matches `filter`.
fn values<'a>(
    context: &'a LinkContext,
    filter: Option<&'a TopicFilter>,
) -> impl Iterator<Item = (Arc<str>, u64, Stamp, Revision)> + 'a {
    let mut next = Some(0);
    let sections = std::iter::from_fn(move || {
        let values;
        (values, next) = section(&*context.common.ports.cluster, filter?, next?);
        Some(values)
    });
    sections.flatten().filter_map(|(topic, stored)| {
        let key = key(&context.link.prefixes.outward(&topic, None)?);
        Some((topic.into(), key, stored.stamp, stored.revision))
    })
}

fn date_ms(stamp: Stamp) -> u64 {
    stamp.shared_date_ms(corrected_ms(stamp.at_ms), None)
}

/// The checksum of a value's payload, if that identifies it.
fn crc_of(stamp: Stamp) -> Option<u32> {
    Some(stamp.payload_crc()).filter(|crc| stamp.at_ms > 0 && Content::of_crc(*crc).is_some())
}

fn has_payload(
    context: &LinkContext,
    stored: &RetainedMessage,
    record: &MessageRecord,
    crc: u32,
) -> bool {
    let read = || context.common.ports.cluster.decode(stored);
    match crc_of(stored.stamp) {
        Some(ours) => ours == crc,
        None => read().is_some_and(|(ours, _)| ours.payload == record.payload),
    }
}

/// `None` if the values may not have been stored.
pub(super) async fn store(context: &LinkContext, taken: Vec<Taken>) -> Option<()> {
    let count = taken.len();
    if count == 0 {
        return Some(());
    }
    let refused =
        context.common.ports.publish.keep(context.link.name.as_str().into(), taken).await.ok()?;
    context
        .state
        .status
        .inbound
        .retained_synced
        .fetch_add((count - refused) as u64, Ordering::Relaxed);
    if refused > 0 {
        let detail =
            "this cluster's disk or its limits for retained messages leave no room for them";
        context.warn(Reason::with_detail(ReasonWord::RetainedFetchFailed, detail));
    }
    Some(())
}
