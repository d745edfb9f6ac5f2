//! Applies the order of retained values (decision 48): dates what clients publish, and holds back
//! superseded wills.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::{Instant, corrected_ms};
use spanmq_session::{Message, MessageId};
use spanmq_state::{AHEAD_MAX_MS, CONCURRENT_MS, Epoch, Millis, Stamp, Timing, Writer};
use spanmq_topic::{TopicFilter, TopicName};

use super::context::WorkerCx;
use super::dating::{Date, DueWill};
use super::replay::{deletion, read};
use super::shared::Shared;
use super::slot::Slot;
use crate::clock::expiry_clock_ms_at;
use crate::codec::Encoder;
use crate::ports::{Keeping, UserProperty, WillFate};

/// How far the clock of another region may be behind, if a client connects there just after its will.
const REGION_SKEW_MS: Millis = 2_000;

/// A checksum that tells the connections of one client apart.
fn connection_of(peer: Option<SocketAddr>) -> u16 {
    let Some(peer) = peer else { return 0 };
    let address = match peer.ip() {
        std::net::IpAddr::V4(it) => it.to_bits(),
        std::net::IpAddr::V6(it) => it.to_bits() as u32,
    };
    (address ^ address >> 16) as u16 ^ peer.port()
}

/// Gives a retained message its date.
pub(super) fn set_date(message: &mut Message, date: Date) {
    message.timestamp_ms = date.ms;
    if date.is_backdated {
        message.id = message.id.backdated();
    }
}

/// The property that dates a retained message for another cluster's MQTT link. Only a message that has
/// waited or is backdated needs it, because the link dates the others on arrival.
#[cold]
pub(super) fn late_date(
    shared: &Shared,
    now: Instant,
    encoder: Encoder,
    message: &Message,
) -> Option<UserProperty> {
    let has_waited = now - message.received > Duration::from_millis(CONCURRENT_MS);
    // A message's weight exceeds the size of its packet by more than this property.
    let fits = encoder.packet_max.is_none_or(|max| message.weight() <= max as usize);
    (fits && (has_waited || message.id.is_backdated()))
        .then(|| shared.ports.link_out.date_property(message))?
}

/// Whether the `stored` value keeps a will from being published. One of them may have been dated by a
/// clock that was behind after a boot.
fn is_outdated_will(
    (mut will, timing): (Stamp, Timing),
    mut stored: Stamp,
    now_ms: Millis,
) -> bool {
    let is_from_before_boot = |it: &Stamp| it.at_ms > now_ms.saturating_add(AHEAD_MAX_MS);
    if stored.came_over(None) {
        (will.at_ms, stored.at_ms) = (corrected_ms(will.at_ms), corrected_ms(stored.at_ms));
        if is_from_before_boot(&will) && !is_from_before_boot(&stored) {
            will.at_ms = stored.at_ms.saturating_sub(1);
        }
    }
    will.is_superseded(timing, &stored) && !will.is_will_beside(&stored)
}

/// Withdraws the regions' confirmation if a link has stored a recent value of the will's topic since they
/// were asked. The client may have moved just after their answer, and its new value can overtake the answer.
pub(super) fn fate_after_asking(
    mut fate: WillFate,
    (asked_ms, before): (Millis, Option<Stamp>),
    stored: Option<Stamp>,
) -> WillFate {
    let is_recent = |it: Stamp| it.at_ms.saturating_add(REGION_SKEW_MS) >= asked_ms;
    let may_have_moved =
        stored != before && stored.is_some_and(|it| !it.came_over(None) && is_recent(it));
    if let WillFate::Backdate { is_confirmed, .. } = &mut fate {
        *is_confirmed &= !may_have_moved;
    }
    fate
}

/// The date of a retained will whose client may be in another region. A node can notice the end of a
/// connection long after that move, so the will gets the earliest date that still follows the `stored`
/// value, unless the client may have written that in another region. With `is_synced`, its author is
/// unknown. `None` if the will keeps its date.
fn roaming_will_date(
    will: &Stamp,
    (stored, is_synced): (Option<&Stamp>, bool),
    connected_ms: Millis,
    is_confirmed: bool,
) -> Option<Millis> {
    #[cfg(feature = "mutants")]
    fail::fail_point!("mutant::will-not-backdated", |_| None);
    let is_from_elsewhere =
        |it: &Stamp| is_synced || !it.came_over(None) && it.has_client_id_of(will);
    let stored = stored.filter(|it| is_confirmed || !is_from_elsewhere(it));
    let after_stored_ms = stored.map_or(0, |it| it.at_ms.saturating_add(1));
    let present_ms = if is_confirmed { will.at_ms.saturating_sub(REGION_SKEW_MS) } else { 0 };
    let ms = connected_ms.max(after_stored_ms).max(present_ms).min(will.at_ms);
    (after_stored_ms <= will.at_ms).then_some(ms)
}

impl Slot {
    /// Whether the slot only publishes the input of a late connection (see `connection::late`). It is
    /// then not the session of its client ID.
    pub(crate) fn is_sessionless(&self) -> bool {
        self.conn.as_ref().is_some_and(|it| it.dates.is_sessionless)
    }

    /// Whether its connection is late, with or without a session.
    pub(crate) fn is_late(&self) -> bool {
        self.conn.as_ref().is_some_and(|it| it.dates.is_late)
    }
}

impl WorkerCx {
    /// Brings `self.dating` up to `self.now`, and returns the current date.
    pub(super) fn read_clock(&mut self) -> Millis {
        self.dating.update(self.now, || self.shared.ports.retained.clock());
        self.dating.now_ms()
    }

    /// The date of a CONNECT that was just read.
    pub(crate) fn date_of_connect(&mut self) -> Date {
        self.now = Instant::now();
        self.read_clock();
        self.dating.of_input(self.now)
    }

    /// The region stamp from before the lapse through which a CONNECT of this `age` has waited, if any.
    pub(crate) fn stamp_before_lapse(&mut self, age: Duration) -> Option<Millis> {
        self.now = Instant::now();
        self.read_clock();
        self.dating.stamp_before_lapse(self.now, age)
    }

    /// Dates a retained message that was just read from a session's connection. Returns the session's
    /// epoch. `delivered` is the topic's last value that this worker has passed to subscribers.
    pub(super) fn date_write(
        &mut self,
        slot: &mut Slot,
        message: &mut Arc<Message>,
        delivered: Option<Stamp>,
    ) -> Epoch {
        self.read_clock();
        if let Some(conn) = &mut slot.conn {
            if let Some(seen) = delivered {
                let is_own = || seen.is_same_client(&Stamp::new(0, None, &message.from, &[]));
                let mut filters = slot.session.subscriptions().map(|(it, _)| it.filter());
                self.dating.follow(self.now, &mut conn.dates, seen.at_ms, || {
                    !is_own() && filters.any(|it| spanmq_topic::matches(&message.topic, it))
                });
            }
            set_date(Arc::make_mut(message), self.dating.of_write(self.now, &mut conn.dates));
        }
        slot.session.meta().epoch
    }

    /// Dates a retained message from the REST API. One from a link keeps its date, but if it may have
    /// waited through a lapse, it loses the benefit of the link's order: its sender may have
    /// continued through another node.
    pub(super) fn date_relayed(&mut self, message: &Message) -> Option<Arc<Message>> {
        let ms = self.read_clock();
        let (timestamp_ms, id) = match message.origin.link() {
            None => (ms, message.id),
            Some(link) => {
                let has_waited = self.dating.of_input(self.now).is_backdated;
                let is_stored = || self.shared.ports.link_out.keeping(link) == Keeping::Synced;
                (has_waited && is_stored())
                    .then_some((message.timestamp_ms, message.id.backdated()))?
            }
        };
        Some(Arc::new(Message { timestamp_ms, id, ..message.clone() }))
    }

    /// The stamp of a retained message whose publisher's session has `epoch`, or 0 if that is unknown.
    pub(super) fn stamp_of(&mut self, message: &Message, epoch: Epoch) -> (Stamp, Timing) {
        let (link, id) = (message.origin.link().map(|link| &**link), message.id);
        // Another cluster's MQTT link connects as an ordinary client and reports each message's date.
        // Any client could do so, so clamp dates that lie in the future.
        let is_reported = link.is_none() && !message.properties.user.is_empty();
        let reported_ms = is_reported.then(|| self.shared.ports.link_out.reported_date(message));
        let reported_ms = reported_ms.flatten().map(|ms| ms.min(self.read_clock()));
        let timing = match (link, reported_ms) {
            (Some(_), _) if id.is_backdated() && !id.is_will() => Timing::Backdated,
            (Some(_), _) | (_, Some(_)) => Timing::Remote,
            _ if id.is_backdated() => Timing::Backdated,
            _ => Timing::Prompt,
        };
        let at_ms = reported_ms.unwrap_or(message.timestamp_ms);
        let connection = connection_of(message.publisher.peer);
        let writer = Writer { epoch, node: 0, connection, is_will: id.is_will() };
        (Stamp::new(at_ms, link, &message.from, &message.payload).by(writer), timing)
    }

    /// Marks and dates a will. Returns `None` if it must not be published: its client has changed region,
    /// or it is retained and its topic has a newer value other than another client's will.
    pub(super) fn dated_will(&mut self, will: DueWill, fate: WillFate) -> Option<Message> {
        let DueWill { message: mut will, epoch, ended } = will;
        if fate == WillFate::Drop {
            self.shared.metrics.wills_superseded.inc();
            super::trace::will_dropped(&will, spanmq_trace::Cause::ChangedRegion);
            return None;
        }
        will.timestamp_ms = expiry_clock_ms_at(self.now);
        let ms = self.read_clock();
        will.id = will.id.for_will();
        if !will.retain {
            return Some(will);
        }
        set_date(&mut will, ended.unwrap_or(Date { ms, is_backdated: false }));
        let stored = self.shared.ports.retained.stamp(&will.topic);
        if let WillFate::Backdate { connected_ms, is_confirmed } = fate {
            let (stamp, _) = self.stamp_of(&will, epoch);
            let is_synced =
                stored.is_some_and(|it| self.shared.ports.link_out.regions().is_synced(&it));
            let ms =
                roaming_will_date(&stamp, (stored.as_ref(), is_synced), connected_ms, is_confirmed);
            ms.into_iter().for_each(|ms| set_date(&mut will, Date::backdated(ms)));
        }
        let (stamp, timing) = self.stamp_of(&will, epoch);
        if let Some(stored) = stored {
            if is_outdated_will((stamp, timing), stored, ms) {
                self.shared.metrics.wills_superseded.inc();
                super::trace::will_dropped(&will, spanmq_trace::Cause::Superseded);
                return None;
            }
            will.timestamp_ms = stamp.date_after(&stored).unwrap_or(will.timestamp_ms);
        }
        Some(will)
    }

    /// Whether a client's backdated write is already known to be too old, so that it must be refused
    /// before any subscriber gets it.
    #[cold]
    pub(super) fn is_too_late(&mut self, message: &Message) -> bool {
        let (stamp, timing) = self.stamp_of(message, 0);
        let stored = self.shared.ports.retained.stamp(&message.topic);
        let is_write = !message.id.is_will() && message.origin.link().is_none();
        is_write && stored.is_some_and(|it| stamp.is_superseded(timing, &it))
    }

    /// A copy of a topic's stored value with a new ID, or a deletion if it has none.
    /// The ID with which the value was routed live is returned beside it.
    pub(super) fn stored_value(
        &mut self,
        topic: TopicName,
        at_ms: Millis,
    ) -> Option<(Arc<Message>, MessageId)> {
        let filter = TopicFilter::new(topic.as_str()).ok()?;
        let mut page = loop {
            match self.shared.ports.retained.page(&filter, 0, 1) {
                Some((page, _)) => break page,
                // Waits until the state is no longer being modified.
                None => drop(self.shared.ports.retained.stamp(&topic)),
            }
        };
        let mut value = match page.pop() {
            Some(stored) => read(&stored, self.now)?,
            None => deletion(topic, at_ms, &mut self.ids),
        };
        let live_id = std::mem::replace(&mut value.id, self.ids.next());
        Some((Arc::new(value), live_id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(at_ms: Millis, link: Option<&str>, client: &str) -> Stamp {
        Stamp::new(at_ms, link, client, b"")
    }

    #[test]
    fn unconfirmed_will_follows_the_stored_value_but_not_its_clients_write_in_another_region() {
        let will = stamp(90_000, None, "truck");
        let date = |stored| roaming_will_date(&will, (Some(&stored), false), 1_000, false);
        assert_eq!(roaming_will_date(&will, (None, false), 1_000, false), Some(1_000));
        assert_eq!(date(stamp(1_020, None, "truck")), Some(1_021));
        assert_eq!(date(stamp(50_000, Some("eu"), "operator")), Some(50_001));
        assert_eq!(date(stamp(50_000, Some("eu"), "truck")), Some(1_000));
        assert_eq!(date(stamp(95_000, Some("eu"), "operator")), None, "its clock is ahead");
        let synced = stamp(50_000, Some("eu"), "$link/eu");
        assert_eq!(roaming_will_date(&will, (Some(&synced), true), 1_000, false), Some(1_000));
    }

    #[test]
    fn only_a_new_value_from_a_link_withdraws_the_confirmation_of_a_will() {
        let fate = |is_confirmed| WillFate::Backdate { connected_ms: 1_000, is_confirmed };
        let after = |before, stored| fate_after_asking(fate(true), (90_000, before), Some(stored));
        let (own, moved) = (stamp(89_900, None, "truck"), stamp(89_950, Some("eu"), "truck"));
        assert_eq!(after(Some(own), moved), fate(false));
        assert_eq!(after(Some(moved), moved), fate(true));
        assert_eq!(after(None, own), fate(true));
        assert_eq!(after(None, stamp(50_000, Some("eu"), "$link/eu")), fate(true), "an old copy");
    }

    #[test]
    fn confirmed_will_is_dated_shortly_before_the_end_of_its_connection() {
        let will = stamp(90_000, None, "truck");
        let date = |stored| roaming_will_date(&will, (Some(&stored), false), 1_000, true);
        assert_eq!(date(stamp(1_020, None, "truck")), Some(90_000 - REGION_SKEW_MS));
        assert_eq!(date(stamp(89_000, Some("eu"), "truck")), Some(89_001));
    }
}
