//! Tracks the shared-subscription messages that are on their way from the session of a disconnected
//! group member to another member.

use spanmq_hash::HashMap;
use spanmq_session::Redispatch;

use super::leftovers::Origin;
use crate::worker::mail::SlotKey;

/// A message in transit from a persistent session to a group member on another worker or node. The
/// journal keeps it until it arrives, so a crash in between can duplicate it but not lose it.
struct Redelivery {
    key: SlotKey,
    /// The message, or `None` if the redelivery was cancelled and the session has it back.
    back: Option<Redispatch>,
    /// Where the journal has the message, if its session has ended meanwhile.
    origin: Option<Origin>,
}

#[derive(Default)]
pub(crate) struct Redeliveries {
    open: slab::Slab<Redelivery>,
    /// For each session, the indexes in `open` of its redeliveries that are not cancelled, oldest
    /// first.
    by_session: HashMap<SlotKey, Vec<u32>>,
}

impl Redeliveries {
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(crate) fn has_pending(&self, key: SlotKey) -> bool {
        self.by_session.contains_key(&key)
    }

    /// Records that a session's shared-subscription message is on its way to another group member.
    /// Returns the index for [`Self::end`].
    pub(crate) fn begin(&mut self, key: SlotKey, back: Redispatch) -> u32 {
        let index = self.open.insert(Redelivery { key, back: Some(back), origin: None });
        let index = u32::try_from(index).expect("fewer than 2^32 messages");
        self.by_session.entry(key).or_default().push(index);
        index
    }

    /// Notes where the journal keeps the messages of a session that ends.
    pub(crate) fn set_origins(
        &mut self,
        key: SlotKey,
        mut origin: impl FnMut(&Redispatch) -> Option<Origin>,
    ) {
        for index in self.by_session.get(&key).into_iter().flatten() {
            let Some(open) = self.open.get_mut(*index as usize) else { continue };
            open.origin = open.back.as_ref().and_then(&mut origin);
        }
    }

    /// Takes what [`Self::set_origins`] has noted. Call it before [`Self::end`].
    pub(crate) fn take_origin(&mut self, index: u32) -> Option<Origin> {
        self.open.get_mut(index as usize)?.origin.take()
    }

    /// Ends a redelivery that has its outcome. Returns the message and its original session, unless
    /// it was cancelled.
    pub(crate) fn end(&mut self, index: u32) -> Option<(SlotKey, Redispatch)> {
        let Redelivery { key, back, .. } = self.open.try_remove(index as usize)?;
        if let Some(indexes) = self.by_session.get_mut(&key) {
            indexes.retain(|of| *of != index);
            if indexes.is_empty() {
                self.by_session.remove(&key);
            }
        }
        Some((key, back?))
    }

    /// Cancels a session's redeliveries, and returns their messages.
    pub(crate) fn cancel(&mut self, key: SlotKey) -> Vec<Redispatch> {
        let indexes = self.by_session.remove(&key).into_iter().flatten();
        indexes.filter_map(|index| self.open.get_mut(index as usize)?.back.take()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::groups::sample;

    #[test]
    fn ending_or_cancelling_a_redelivery_returns_its_message_exactly_once() {
        let ((message, filter), mut redeliveries) = (sample(), Redeliveries::default());
        let back = Redispatch { qos: message.qos, filter, message, op: None };
        let key = SlotKey::default();
        let [ended, cancelled] = [back.clone(), back].map(|back| redeliveries.begin(key, back));
        assert!(redeliveries.end(ended).is_some());
        assert_eq!(redeliveries.cancel(key).len(), 1);
        assert!(!redeliveries.is_empty(), "the outcome is still awaited");
        assert!(redeliveries.end(cancelled).is_none() && redeliveries.is_empty());
    }
}
