//! Decides which messages a worker refuses so that the disks keep their reserve (decision 50).

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_segment::Room;
use spanmq_session::Message;

use super::home::Home;
use super::partition::Partition;
use super::shared::Shared;
use crate::ports::{BUSY, NO_SPACE};

/// The refusal for a message that a home would have to store, if any. `is_closed` and `own` describe
/// this node's disk, and `mirror` is the best disk among the mirrors in sync.
fn refusal(is_closed: bool, own: Room, mirror: Option<Room>) -> Option<ReasonCode> {
    match (own, mirror) {
        // The home fails over to that mirror once its own disk is low. A disk closes a little
        // earlier, and a refusal would keep it from ever getting there.
        (Room::Tight | Room::Low, Some(Room::Ample)) => None,
        // Other nodes wait and retry.
        (Room::Critical, Some(Room::Ample)) => Some(BUSY),
        // A message is acknowledged only once a mirror has it too.
        _ => (is_closed || mirror >= Some(Room::Low)).then_some(NO_SPACE),
    }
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

    /// The refusal of a QoS 1 or 2 message for a persistent session, if it may not be stored.
    #[inline]
    pub(super) fn space_refusal(
        &self,
        message: &Message,
        is_for_group: bool,
    ) -> Option<ReasonCode> {
        if self.lacks_space() { self.refuse(message, is_for_group) } else { None }
    }

    #[cold]
    fn refuse(&self, message: &Message, is_for_group: bool) -> Option<ReasonCode> {
        let space = &self.shared.config.store.space;
        let is_rerouted = is_for_group && message.repeated && space.room() < Room::Critical;
        // A client cannot connect again until its will is published.
        if message.id.is_will() || is_rerouted {
            return None;
        }
        let code = refusal(space.is_closed(), space.room(), self.store.best_mirror())?;
        space.count_refusals(1);
        Some(code)
    }
}

/// Whether a retained message may be stored, judged by the `near` home if there is one. Deletions and
/// wills always may.
pub(super) fn may_retain(shared: &Shared, near: Option<&Home>, message: &Message) -> bool {
    let space = &shared.config.store.space;
    let lacks_space = near.map_or_else(|| space.is_closed(), Home::lacks_space);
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
        let sizes = sessions.map(|it| (it.inbox_bytes() + it.spilled_bytes(), it));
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
        assert_eq!(refusal(false, Room::Tight, None), None);
        assert_eq!(refusal(false, Room::Ample, Some(Room::Tight)), None);
        assert_eq!(refusal(true, Room::Low, None), Some(NO_SPACE));
        assert_eq!(refusal(true, Room::Low, Some(Room::Tight)), Some(NO_SPACE));
        assert_eq!(refusal(false, Room::Ample, Some(Room::Low)), Some(NO_SPACE));
    }

    #[test]
    fn home_that_will_fail_over_gives_publishers_no_refusal() {
        assert_eq!(refusal(true, Room::Tight, Some(Room::Ample)), None);
        assert_eq!(refusal(true, Room::Low, Some(Room::Ample)), None);
        assert_eq!(refusal(true, Room::Critical, Some(Room::Ample)), Some(BUSY));
    }
}
