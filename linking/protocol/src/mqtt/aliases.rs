//! Outgoing topic aliases, for a broker that does not support compression (MQTT 5.0 §3.3.2.3.4).
//!
//! Brokers allow few aliases, often ten. The first topics get them and keep them while in use. LRU
//! replacement would never hit when traffic cycles through more topics than there are aliases.

use std::collections::HashMap;
use std::num::NonZeroU16;
use std::sync::Arc;

/// Maximum number of aliases even if the remote allows more, to bound memory.
const ALIASES_MAX: u16 = 4_096;
/// Lengths of topics that get an alias. Shorter ones save nothing, as an alias takes three bytes;
/// longer ones would cost both sides too much memory.
const TOPIC_BYTES: std::ops::RangeInclusive<usize> = 4..=1_024;
/// An alias may be reassigned after this many messages have been sent without using it.
const IDLE_MESSAGES: u64 = 10_000;

/// How a PUBLISH names its topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alias {
    None,
    /// Send both the topic and the alias, which assigns the alias.
    Set(NonZeroU16),
    /// Send only the alias, which is already assigned.
    Use(NonZeroU16),
}

/// The aliases of one connection.
#[derive(Debug, Default)]
pub struct Aliases {
    max: usize,
    /// The topic of each alias, with the sequence number of the last message that used it.
    slots: Vec<(Arc<str>, u64)>,
    by_topic: HashMap<Arc<str>, usize>,
    messages: u64,
    /// The slot last considered for reassignment, like the hand in clock page replacement.
    hand: usize,
}

impl Aliases {
    /// Creates an empty alias table. `max` is the remote's Topic Alias Maximum.
    pub fn new(max: u16) -> Self {
        Self { max: max.min(ALIASES_MAX).into(), ..Self::default() }
    }

    /// Chooses the alias for the next PUBLISH. The caller must then send that PUBLISH.
    pub fn of(&mut self, topic: &Arc<str>) -> Alias {
        if self.max == 0 || !TOPIC_BYTES.contains(&topic.len()) {
            return Alias::None;
        }
        self.messages += 1;
        let alias = |slot: usize| NonZeroU16::MIN.saturating_add(slot as u16);
        if let Some(&slot) = self.by_topic.get(topic) {
            self.slots.get_mut(slot).into_iter().for_each(|(_, last)| *last = self.messages);
            return Alias::Use(alias(slot));
        }
        self.hand =
            if self.slots.len() < self.max { self.slots.len() } else { (self.hand + 1) % self.max };
        match self.slots.get_mut(self.hand) {
            None => self.slots.push((topic.clone(), self.messages)),
            Some((_, last)) if *last + IDLE_MESSAGES > self.messages => return Alias::None,
            Some(slot) => drop(
                self.by_topic.remove(&std::mem::replace(slot, (topic.clone(), self.messages)).0),
            ),
        }
        self.by_topic.insert(topic.clone(), self.hand);
        Alias::Set(alias(self.hand))
    }

    /// Clears all aliases so that they are assigned anew. Call this if the remote may have missed
    /// one.
    pub fn forget(&mut self) {
        *self = Self { max: self.max, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_aliases_resolve_correctly_and_are_reassigned_from_idle_to_busy_topics() {
        let (mut aliases, mut remote, mut uses) = (Aliases::new(10), HashMap::new(), [0; 3]);
        for number in 0..30_000 {
            let topic: Arc<str> =
                format!("{}/{}", if number < 10_000 { "early" } else { "later" }, number % 20)
                    .into();
            match aliases.of(&topic) {
                Alias::None => {}
                Alias::Set(alias) => drop(remote.insert(alias, topic)),
                Alias::Use(alias) => {
                    assert_eq!(remote[&alias], topic);
                    uses[number / 10_000] += 1;
                }
            }
        }
        assert!(remote.keys().all(|alias| alias.get() <= 10));
        assert!(uses[0] > 4_900 && uses[2] > 4_900, "{uses:?}");
        assert_eq!(Aliases::new(0).of(&"topic".into()), Alias::None);
    }
}
