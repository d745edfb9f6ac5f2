//! Continues the session expiry and the will delay that an earlier primary of the home has started.
//!
//! Such a will stays in the directory only, which cancels it if the client returns. The slot has its
//! due time.

use std::time::Duration;

use spanmq_session::codec::decode_message;

use super::Worker;
use super::mail::SlotKey;
use super::timers::Due;
use crate::clock::expiry_clock_ms_at;
use crate::ports::Action;

/// A will that is overdue by more than this is left to the leader, which starts to publish wills 5 s
/// after their time.
const OVERDUE_MAX_MS: u64 = 3_000;

/// How long a new primary waits before it publishes a will. `None` if the leader publishes it.
fn will_delay_left(due_at_ms: u64, now_ms: u64) -> Option<Duration> {
    (now_ms.saturating_sub(due_at_ms) <= OVERDUE_MAX_MS)
        .then(|| Duration::from_millis(due_at_ms.saturating_sub(now_ms)))
}

impl Worker {
    pub(crate) fn continue_timers(&mut self, key: SlotKey) {
        let (now, now_ms) = (self.now, expiry_clock_ms_at(self.now));
        let Some(partition) = self.homes.get_mut(key.home) else { return };
        let Some(slot) = partition.slots.get_mut(key) else { return };
        slot.session.start_expiry(now_ms, &mut self.scratch.ops);
        let meta = slot.session.meta();
        slot.ends_at = meta.time_left(now_ms).and_then(|left| now.checked_add(left));
        // The directory has the delay that the client asked for, without the configured limit.
        let delay_max_ms = u64::from(self.limits.will_delay_max_s) * 1_000;
        let latest_ms = meta.offline_since_ms.unwrap_or(now_ms).saturating_add(delay_max_ms);
        let will = partition.home.ports.directory.delayed_will(&slot.client.client_id, meta.epoch);
        slot.will_due = will
            .and_then(|(due_at_ms, _)| will_delay_left(due_at_ms.min(latest_ms), now_ms))
            .and_then(|left| now.checked_add(left));
        for (at, due) in [(slot.will_due, Due::Will), (slot.ends_at, Due::SessionEnd)] {
            if let Some(at) = at {
                self.timers.add(at, key, due);
            }
        }
        self.journal(key);
        self.resume_replays(key);
    }

    /// Publishes the session's delayed will from the directory, if its timer was inherited.
    pub(super) fn publish_inherited_will(&mut self, key: SlotKey) {
        let Some(partition) = self.homes.get_mut(key.home) else { return };
        let Some(slot) = partition.slots.get_mut(key).filter(|it| it.will.is_none()) else {
            return;
        };
        let (client, epoch, ports) =
            (slot.client.clone(), slot.session.meta().epoch, &self.shared.ports);
        let pending = |_| partition.home.ports.directory.delayed_will(&client.client_id, epoch);
        let Some((_, will)) = slot.will_due.take().and_then(pending) else { return };
        let Ok(message) = decode_message(&will.message.0, self.now, Duration::ZERO) else { return };
        let action = Action::Publish { qos: message.qos, retain: message.retain };
        // After a failover, the rules may deny the will only because the client's address or token
        // is unknown. The leader allows for that.
        if client.peer.is_some() || !ports.authorize.denies(&client, action, &message.topic) {
            self.publish_orphaned_wills(key.home, &client, &[will]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_primary_takes_a_will_unless_the_leader_may_be_publishing_it() {
        let left = [4_000, 11_000, 15_000].map(|now_ms| will_delay_left(10_000, now_ms));
        assert_eq!(left, [Some(Duration::from_secs(6)), Some(Duration::ZERO), None]);
    }
}
