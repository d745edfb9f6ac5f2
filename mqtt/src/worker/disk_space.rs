//! Decides which messages a worker refuses so that the disks keep their reserve (decision 50).

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_segment::{Room, Writer};
use spanmq_session::{Message, Session};

use super::home::Home;
use super::partition::Partition;
use super::shared::Shared;
use super::slot::Slot;
use crate::ports::{BUSY, NO_SPACE};

/// A connected session keeps up if at most this many bytes wait behind its messages in flight, or half of
/// the space that is left for such sessions.
const KEEPS_UP_BYTES: u64 = 64 << 10;

/// The refusal for a message that a home would have to store, if any. `fits` says whether the disks have
/// space for it. `own` is this node's disk, and `mirror` the best disk among the mirrors in sync.
fn refusal(fits: bool, own: Room, mirror: Option<Room>) -> Option<ReasonCode> {
    match (own, mirror) {
        // The home fails over to that mirror once its own disk is low. A disk closes a little
        // earlier, and a refusal would keep it from ever getting there.
        (Room::Tight | Room::Low, Some(Room::Ample)) => None,
        // Other nodes wait and retry.
        (Room::Critical, Some(Room::Ample)) => Some(BUSY),
        _ => (!fits).then_some(NO_SPACE),
    }
}

fn queued_bytes(session: &Session) -> u64 {
    session.inbox_bytes() + session.spilled_bytes()
}

/// Marks an acknowledged message that passes from one member of a shared group to another. Such a
/// message may use the reserve, because it leaves a queue as it enters one.
pub(super) fn rerouted(message: &Message) -> Arc<Message> {
    Arc::new(Message { repeated: true, ..message.clone() })
}

impl Home {
    /// Whether this node's disk, or those of all the home's mirrors, are down to their reserve.
    #[inline]
    pub(crate) fn lacks_space(&self) -> bool {
        self.shared.config.store.space.is_closed() || self.store.best_mirror() >= Some(Room::Low)
    }

    /// Whether the home may refuse messages for the sake of a disk.
    #[inline]
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.shared.config.store.space.is_scarce() || self.store.best_mirror() >= Some(Room::Low)
    }

    /// The bytes that `writer` may still use. Of a mirror's disk, only the [`Room`] is known. It counts as
    /// equal to this node's if both are low.
    fn left_for(&self, writer: Writer) -> u64 {
        let space = &self.shared.config.store.space;
        match self.store.best_mirror() {
            Some(Room::Critical) => 0,
            Some(Room::Low) if !space.is_closed() => u64::from(writer == Writer::Passing),
            _ => space.left_for(writer),
        }
    }

    /// The refusal of a QoS 1 or 2 message for a persistent session, if it may not be stored.
    #[inline]
    pub(super) fn space_refusal(
        &self,
        (now, slot): (Instant, &mut Slot),
        message: &Message,
        is_for_group: bool,
    ) -> Option<ReasonCode> {
        let may_refuse = self.is_short_of_space() || slot.memory.refused.is_some();
        if may_refuse { self.refuse(now, slot, message, is_for_group) } else { None }
    }

    /// Whether the disks have space for another message in the queue of `slot`.
    fn fits(&self, slot: &Slot, was_refused: bool) -> bool {
        // A refused queue must shrink to half, so that its messages are not accepted and refused in turn.
        let bytes = queued_bytes(&slot.session) << u8::from(was_refused);
        let left = self.left_for(Writer::Passing);
        let space = &self.shared.config.store.space;
        let bytes_max = KEEPS_UP_BYTES.max(left.saturating_sub(space.kept_for_links()) / 2);
        let keeps_up = slot.conn.is_some() && left > 0 && bytes <= bytes_max;
        let is_small = bytes < space.queue_bytes_max();
        keeps_up || is_small && self.left_for(Writer::Small) > 0
    }

    #[cold]
    fn refuse(
        &self,
        now: Instant,
        slot: &mut Slot,
        message: &Message,
        is_for_group: bool,
    ) -> Option<ReasonCode> {
        let space = &self.shared.config.store.space;
        let is_rerouted = is_for_group && message.repeated && space.room() < Room::Critical;
        // A client cannot connect again until its will is published.
        if message.id.is_will() || is_rerouted {
            return None;
        }
        let mut refused = slot.memory.refused.take().unwrap_or_default();
        let mut code = Some(NO_SPACE);
        if !refused.holds_back(now, message) {
            code = refusal(
                self.fits(slot, refused.is_too_large),
                space.room(),
                self.store.best_mirror(),
            );
            refused.is_too_large = code.is_some();
            code.inspect(|_| refused.note(now, message));
        }
        slot.memory.refused = (!refused.is_over(now)).then_some(refused);
        code.inspect(|_| space.count_refusals(1))
    }
}

/// Whether a retained message may be stored, judged by the `near` home if there is one. Deletions and
/// wills always may. One from a link may use more of the reserve, or it would hold up the link's backlog.
pub(super) fn may_retain(shared: &Shared, near: Option<&Home>, message: &Message) -> bool {
    let space = &shared.config.store.space;
    let writer = if message.origin.link().is_some() { Writer::Passing } else { Writer::Small };
    let lacks_space = near.map_or_else(|| space.left_for(writer), |it| it.left_for(writer)) == 0;
    if lacks_space && !message.payload.is_empty() && !message.id.is_will() {
        space.count_refusals(1);
        return false;
    }
    space.wrote(message.weight() as u64);
    true
}

impl Partition {
    /// The `count` persistent sessions with the most queued bytes.
    pub(crate) fn largest_queues(&self, count: usize) -> Vec<(u64, Arc<str>)> {
        let sessions = self.slots.iter().map(|(_, slot)| &slot.session);
        let sizes = sessions.map(|it| (queued_bytes(it), it));
        let mut queues: Vec<_> =
            sizes.filter(|(bytes, session)| *bytes > 0 && session.is_persistent()).collect();
        if queues.len() > count {
            queues.select_nth_unstable_by_key(count, |(bytes, _)| std::cmp::Reverse(*bytes));
        }
        queues.iter().take(count).map(|(bytes, it)| (*bytes, it.client_id().clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn home_refuses_messages_unless_two_disks_have_space() {
        assert_eq!(refusal(true, Room::Tight, None), None);
        assert_eq!(refusal(true, Room::Ample, Some(Room::Tight)), None);
        assert_eq!(refusal(false, Room::Low, None), Some(NO_SPACE));
        assert_eq!(refusal(false, Room::Low, Some(Room::Tight)), Some(NO_SPACE));
        assert_eq!(refusal(false, Room::Ample, Some(Room::Low)), Some(NO_SPACE));
    }

    #[test]
    fn home_that_will_fail_over_gives_publishers_no_refusal() {
        assert_eq!(refusal(false, Room::Tight, Some(Room::Ample)), None);
        assert_eq!(refusal(false, Room::Low, Some(Room::Ample)), None);
        assert_eq!(refusal(false, Room::Critical, Some(Room::Ample)), Some(BUSY));
    }
}
