//! Converts the times of a message between this cluster's expiry clock and the time outside it
//! (decision 68). With a clock that has never been wrong, nothing changes.

use spanmq_clock::{STEP_MIN_MS, ahead_ms, caught_up_ms, corrected_ms, expiry_clock_ms, shift_ms};
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::crossing::Trail;
use spanmq_link_protocol::forward::Item;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::skew::RemoteTime;
use spanmq_state::AHEAD_MAX_MS;

use crate::buffer::{decode, encode_like};
use crate::context::LinkContext;

/// Corrects the messages that are about to be sent on a connection whose CONNACK has told `time`.
pub(super) fn outgoing(context: &LinkContext, time: Option<RemoteTime>, items: &mut [Item]) {
    let link = &*context.link;
    // An MQTT link sends the remaining expiry interval instead of a timestamp.
    let ahead_ms = if link.mqtt.is_some() { 0 } else { ahead_ms() };
    let remote_ahead_ms = match link.is_cluster_link() {
        true => context.state.status.server().remote_ahead_ms(time),
        false => 0,
    };
    for item in items {
        // Read the steps after the skew, or a step in between would count in neither.
        let moved_ms = corrected_ms(item.buffered_ms) - item.buffered_ms;
        // Steps leave the timestamp of an earlier boot as it is, but not its expiry.
        let extension_ms = shift_ms(item.buffered_ms).saturating_sub(moved_ms);
        let has_stepped = moved_ms > 0 || extension_ms > 0 && item.expires_at.is_some();
        if (has_stepped || ahead_ms != 0 || remote_ahead_ms > 0)
            && let Some(mut record) = decode(item.payload.clone())
        {
            if moved_ms > 0 {
                correct(&mut record);
            }
            extend(&mut record, extension_ms.cast_signed());
            convert(link, &mut record, ahead_ms, remote_ahead_ms);
            item.payload = encode_like(&item.payload, &record, link);
        }
    }
}

/// Moves the times that were taken before a step of the clock.
fn correct(record: &mut MessageRecord) {
    record.timestamp_ms = corrected_ms(record.timestamp_ms.cast_unsigned()).cast_signed();
    if let Some(trail) = Trail::of(record) {
        Trail { written_ms: trail.written_ms.map(corrected_ms), ..trail }.put_on(record);
    }
}

fn convert(link: &LinkConfig, record: &mut MessageRecord, ahead_ms: i64, remote_ahead_ms: i64) {
    // The date of a retained message orders it at the remote, and so must never go back.
    let keeps_date = record.retain && link.sink.is_none();
    // The remote measures the age with its own clock (W-43). A date follows that clock only if ours is so
    // far behind that the cluster clock has not continued from the stored dates.
    if keeps_date && remote_ahead_ms <= AHEAD_MAX_MS.cast_signed() {
        extend(record, remote_ahead_ms - ahead_ms);
    } else {
        record.timestamp_ms += remote_ahead_ms.max(0) - ahead_ms;
    }
}

/// Converts the messages that a cluster link has received to the expiry clock.
///
/// The remote knows this cluster's time only from when it connected, so a step forwards since then
/// does not count towards the age of a message.
pub(crate) fn incoming(records: &mut [MessageRecord], connected_at_ms: u64) {
    let (ahead_ms, stepped_ms) =
        (ahead_ms(), shift_ms(connected_at_ms) + caught_up_ms(connected_at_ms));
    if ahead_ms == 0 && stepped_ms == 0 {
        return;
    }
    let now_ms = expiry_clock_ms();
    for record in records {
        let at_ms = record.timestamp_ms.saturating_add(ahead_ms).max(0).cast_unsigned();
        // Also for a time just before the step, because members take it at different moments.
        let age_ms = Some(now_ms.saturating_sub(at_ms)).filter(|it| *it > STEP_MIN_MS);
        let by_ms = ahead_ms + age_ms.map_or(0, |it| it.min(stepped_ms)).cast_signed();
        if record.retain {
            extend(record, by_ms);
        } else {
            record.timestamp_ms = record.timestamp_ms.saturating_add(by_ms);
        }
    }
}

/// Keeps the `life_ms` that a message has left at the member that offers it to an MQTT link's runner.
///
/// The runner measures the age of the timestamp. Its clock can be far ahead of that member's, if only
/// one of them has booted with a wrong time.
///
/// The age so far is taken off the interval, and the timestamp becomes recent. So the runner adds only
/// later steps of the clock, and not those that the member has allowed for.
pub(crate) fn offered(record: &mut MessageRecord, life_ms: u64, now_ms: u64) {
    let Some(ends_ms) = record.ends_ms() else { return };
    let life_ms = life_ms.min(u64::from(u32::MAX) * 1_000);
    let at_ms = record.timestamp_ms.max(0).cast_unsigned();
    let left_ms = ends_ms.saturating_add(corrected_ms(at_ms) - at_ms).saturating_sub(now_ms);
    let left_ms = if life_ms.saturating_sub(left_ms) > STEP_MIN_MS { life_ms } else { left_ms };
    let left_s = left_ms.div_ceil(1_000);
    record.timestamp_ms = (now_ms + left_ms).saturating_sub(left_s * 1_000).cast_signed();
    record.properties.message_expiry_interval_s = Some(u32::try_from(left_s).unwrap_or(u32::MAX));
}

/// Lengthens the expiry interval, if there is one and `ms` is positive.
fn extend(record: &mut MessageRecord, ms: i64) {
    if let Some(seconds) = &mut record.properties.message_expiry_interval_s {
        *seconds = seconds.saturating_add(u32::try_from(ms.max(0) / 1_000).unwrap_or(u32::MAX));
    }
}

#[cfg(test)]
mod tests {
    use spanmq_link_protocol::message::{Qos, Sender};

    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    /// The time that the runner finds left of a message with an interval of 400 s.
    fn left_ms(age_ms: u64, life_ms: u64) -> u64 {
        let mut record = MessageRecord {
            id: [0; 16],
            qos: Qos::AtLeastOnce,
            from: Sender::Client("c".into()),
            retain: false,
            dup: false,
            topic: "t".into(),
            payload: bytes::Bytes::new(),
            timestamp_ms: (NOW_MS - age_ms).cast_signed(),
            publisher: Default::default(),
            properties: Default::default(),
        };
        record.properties.message_expiry_interval_s = Some(400);
        offered(&mut record, life_ms, NOW_MS);
        assert!(NOW_MS.abs_diff(record.timestamp_ms.cast_unsigned()) < 1_000);
        record.ends_ms().unwrap().saturating_sub(NOW_MS)
    }

    #[test]
    fn message_from_a_member_whose_clock_is_behind_keeps_its_lifetime() {
        assert_eq!(left_ms(3 * 3_600_000, 390_000), 390_000);
    }

    #[test]
    fn small_clock_difference_or_a_maximum_age_leaves_the_expiry_alone() {
        assert_eq!([left_ms(11_500, 390_000), left_ms(10_000, 5_000)], [388_500, 390_000]);
    }
}
