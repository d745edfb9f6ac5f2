//! Outgoing topic aliases, for a broker that does not support compression (MQTT 5.0 §3.3.2.3.4).
//!
//! Brokers allow few aliases, often ten. The first topics get them and keep them while in use. LRU
//! replacement would never hit when traffic cycles through more topics than there are aliases.
//!
//! A remote may refuse or drop a PUBLISH before it records the alias, as EMQX does at a rate limit.
//! The alias then keeps its former topic there. So an alias is sent alone only after a successful
//! PUBACK for a PUBLISH that carried both. QoS 0 has no PUBACK, so it may also rely on an alias that
//! never had another topic: a remote that missed it disconnects, but cannot take a wrong topic.

use std::collections::HashMap;
use std::num::NonZeroU16;
use std::sync::Arc;

use spanmq_reason_code::ReasonCode;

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

/// What the remote may have recorded for an alias.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recorded {
    /// Its topic or nothing. No QoS 0 message has set it yet.
    TopicOrNothing,
    /// Its topic, unless the remote dropped the QoS 0 message that set it; then nothing.
    Assumed,
    /// Possibly a former topic.
    Unknown,
    /// Its topic.
    Confirmed,
}

#[derive(Debug)]
struct Slot {
    topic: Arc<str>,
    recorded: Recorded,
    /// The sequence numbers of the message that assigned the alias, and of the last that carried it.
    assigned: u64,
    used: u64,
}

/// The aliases of one connection.
#[derive(Debug, Default)]
pub struct Aliases {
    max: usize,
    may_assume: bool,
    slots: Vec<Slot>,
    by_topic: HashMap<Arc<str>, usize>,
    /// For each unacknowledged PUBLISH that sets an alias, the slot and its `assigned` at that time.
    unacknowledged: HashMap<NonZeroU16, (usize, u64)>,
    messages: u64,
    /// The slot last considered for reassignment, like the hand in clock page replacement.
    hand: usize,
}

impl Aliases {
    /// Creates an empty alias table. `max` is the remote's Topic Alias Maximum. Unless `may_assume`,
    /// QoS 0 messages use only aliases that a PUBACK has confirmed.
    pub fn new(max: u16, may_assume: bool) -> Self {
        Self { max: max.min(ALIASES_MAX).into(), may_assume, ..Self::default() }
    }

    /// Chooses the alias for the next PUBLISH, which has no `id` at QoS 0. The caller must then send
    /// that PUBLISH or call [`Self::withdraw`], and must not reuse `id` before its PUBACK.
    pub fn of(&mut self, topic: &Arc<str>, id: Option<NonZeroU16>) -> Alias {
        if self.max == 0 || !TOPIC_BYTES.contains(&topic.len()) {
            return Alias::None;
        }
        self.messages += 1;
        let index = self.by_topic.get(topic).copied().or_else(|| self.assign(topic, id.is_some()));
        let Some((index, slot)) = index.and_then(|it| Some((it, self.slots.get_mut(it)?))) else {
            return Alias::None;
        };
        let number = NonZeroU16::MIN.saturating_add(index as u16);
        let alias = match (slot.recorded, id) {
            (Recorded::Confirmed, _) | (Recorded::Assumed, None) => Alias::Use(number),
            (_, Some(id)) => {
                self.unacknowledged.insert(id, (index, slot.assigned));
                Alias::Set(number)
            }
            (Recorded::TopicOrNothing, None) if self.may_assume => {
                slot.recorded = Recorded::Assumed;
                Alias::Set(number)
            }
            (Recorded::TopicOrNothing | Recorded::Unknown, None) => return Alias::None,
        };
        slot.used = self.messages;
        alias
    }

    /// Gives `topic` an unused slot, or an idle one if a PUBACK can confirm the change.
    fn assign(&mut self, topic: &Arc<str>, has_puback: bool) -> Option<usize> {
        let now = self.messages;
        let slot = |recorded| Slot { topic: topic.clone(), recorded, assigned: now, used: now };
        if self.slots.len() < self.max && (has_puback || self.may_assume) {
            self.hand = self.slots.len();
            self.slots.push(slot(Recorded::TopicOrNothing));
        } else if has_puback {
            self.hand = (self.hand + 1) % self.max;
            let idle = self.slots.get_mut(self.hand).filter(|it| it.used + IDLE_MESSAGES <= now)?;
            self.by_topic.remove(&std::mem::replace(idle, slot(Recorded::Unknown)).topic);
        } else {
            return None;
        }
        self.by_topic.insert(topic.clone(), self.hand);
        Some(self.hand)
    }

    /// Takes back the [`Alias::Set`] that [`Self::of`] has just returned for these arguments,
    /// because the PUBLISH is sent without it.
    pub fn withdraw(&mut self, topic: &str, id: Option<NonZeroU16>) {
        if let Some(id) = id {
            self.unacknowledged.remove(&id);
        } else if let Some(slot) = self.by_topic.get(topic).and_then(|it| self.slots.get_mut(*it)) {
            slot.recorded = Recorded::TopicOrNothing;
        }
    }

    /// Handles a PUBACK.
    pub fn acknowledged(&mut self, id: NonZeroU16, code: ReasonCode) {
        if !self.unacknowledged.is_empty()
            && let Some((index, assigned)) = self.unacknowledged.remove(&id)
            && !code.is_failure()
            && let Some(slot) = self.slots.get_mut(index).filter(|it| it.assigned == assigned)
        {
            slot.recorded = Recorded::Confirmed;
        }
    }

    /// Whether a DISCONNECT with `code` suggests that the remote missed an alias. Later connections
    /// to it should then assume none.
    pub fn suspects_missed_alias(&self, code: ReasonCode) -> bool {
        matches!(code, ReasonCode::PROTOCOL_ERROR | ReasonCode::TOPIC_ALIAS_INVALID)
            && self.may_assume
            && !self.slots.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ONE: NonZeroU16 = NonZeroU16::MIN;

    #[test]
    fn topic_aliases_resolve_correctly_and_are_reassigned_from_idle_to_busy_topics() {
        let (mut aliases, mut remote, mut uses) = (Aliases::new(10, true), HashMap::new(), [0; 3]);
        for number in 0..30_000 {
            let topic: Arc<str> =
                format!("{}/{}", if number < 10_000 { "early" } else { "later" }, number % 20)
                    .into();
            match aliases.of(&topic, Some(ONE)) {
                Alias::None => {}
                Alias::Set(alias) => drop(remote.insert(alias, topic)),
                Alias::Use(alias) => {
                    assert_eq!(remote[&alias], topic);
                    uses[number / 10_000] += 1;
                }
            }
            aliases.acknowledged(ONE, ReasonCode::SUCCESS);
        }
        assert!(remote.keys().all(|alias| alias.get() <= 10));
        assert!(uses[0] > 4_900 && uses[2] > 4_900, "{uses:?}");
        assert_eq!(Aliases::new(0, true).of(&"topic".into(), None), Alias::None);
    }

    #[test]
    fn qos_0_uses_a_new_alias_at_once_unless_the_remote_has_missed_one() {
        let (mut aliases, topic) = (Aliases::new(1, true), Arc::from("topic"));
        assert!(!aliases.suspects_missed_alias(ReasonCode::PROTOCOL_ERROR));
        assert_eq!([(); 2].map(|()| aliases.of(&topic, None)), [Alias::Set(ONE), Alias::Use(ONE)]);
        assert!(!aliases.suspects_missed_alias(ReasonCode::SERVER_SHUTTING_DOWN));

        let mut aliases = Aliases::new(1, false);
        assert_eq!(aliases.of(&topic, None), Alias::None);
        assert_eq!(aliases.of(&topic, Some(ONE)), Alias::Set(ONE));
        aliases.acknowledged(ONE, ReasonCode::NO_MATCHING_SUBSCRIBERS);
        assert_eq!(aliases.of(&topic, None), Alias::Use(ONE));
    }

    #[derive(Debug, Clone)]
    enum Step {
        Publish {
            topic: u8,
            has_id: bool,
            is_refused: bool,
            has_room: bool,
        },
        /// One of the outstanding PUBACKs arrives, in any order.
        PubAck(usize),
        /// All aliases become idle.
        Idle,
    }

    fn step() -> impl Strategy<Value = Step> {
        let publish = (0..4_u8, any::<bool>(), any::<bool>(), prop::bool::weighted(0.9));
        prop_oneof![
            6 => publish.prop_map(|(topic, has_id, is_refused, has_room)| {
                Step::Publish { topic, has_id, is_refused, has_room }
            }),
            2 => (0..8_usize).prop_map(Step::PubAck),
            1 => Just(Step::Idle),
        ]
    }

    /// One connection to a remote that refuses a PUBLISH before it looks at its alias.
    #[derive(Default)]
    struct Remote {
        topics: HashMap<NonZeroU16, Arc<str>>,
        pubacks: Vec<(NonZeroU16, ReasonCode)>,
        has_dropped_qos_0: bool,
    }

    impl Remote {
        /// Returns false if the alias is unknown, which ends the connection.
        fn receive(
            &mut self,
            (topic, id, alias): (Arc<str>, Option<NonZeroU16>, Alias),
            is_refused: bool,
        ) -> bool {
            let code = if is_refused { ReasonCode::QUOTA_EXCEEDED } else { ReasonCode::SUCCESS };
            self.pubacks.extend(id.map(|id| (id, code)));
            match alias {
                _ if is_refused => self.has_dropped_qos_0 |= id.is_none(),
                Alias::None => {}
                Alias::Set(alias) => drop(self.topics.insert(alias, topic)),
                Alias::Use(alias) => {
                    let Some(resolved) = self.topics.get(&alias) else { return false };
                    assert_eq!(*resolved, topic, "delivered on a wrong topic");
                }
            }
            true
        }
    }

    proptest! {
        #[test]
        fn refusals_never_change_a_topic_and_cause_at_most_one_disconnect(
            max in 1..4_u16,
            steps in prop::collection::vec(step(), 0..400),
        ) {
            let (mut aliases, mut remote) = (Aliases::new(max, true), Remote::default());
            let mut has_disconnected = false;
            for step in steps {
                match step {
                    Step::Idle => aliases.messages += IDLE_MESSAGES,
                    Step::PubAck(_) if remote.pubacks.is_empty() => {}
                    Step::PubAck(index) => {
                        let (id, code) = remote.pubacks.remove(index % remote.pubacks.len());
                        aliases.acknowledged(id, code);
                    }
                    Step::Publish { topic, has_id, is_refused, has_room } => {
                        let topic: Arc<str> = format!("topic/{topic}").into();
                        let id = (1..=u16::MAX).filter_map(NonZeroU16::new)
                            .find(|id| remote.pubacks.iter().all(|(used, _)| used != id))
                            .filter(|_| has_id);
                        let mut alias = aliases.of(&topic, id);
                        if matches!(alias, Alias::Set(_)) && !has_room {
                            aliases.withdraw(&topic, id);
                            alias = Alias::None;
                        }
                        if !remote.receive((topic, id, alias), is_refused) {
                            prop_assert!(!has_disconnected && !has_id && remote.has_dropped_qos_0);
                            has_disconnected = true;
                            let code = ReasonCode::PROTOCOL_ERROR;
                            aliases = Aliases::new(max, !aliases.suspects_missed_alias(code));
                            remote = Remote::default();
                        }
                    }
                }
            }
        }
    }
}
