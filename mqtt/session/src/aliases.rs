//! Topic aliases, in both directions.

use std::collections::HashMap;

use spanmq_reason_code::ReasonCode;
use spanmq_topic::TopicName;

/// Why the topic of a client's PUBLISH cannot be resolved. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AliasError {
    /// The alias is 0 or above the maximum announced in CONNACK.
    #[error("topic alias {alias} is outside 1–{max}")]
    OutOfRange {
        /// The alias in the PUBLISH.
        alias: u16,
        /// The Topic Alias Maximum announced in CONNACK.
        max: u16,
    },
    /// The alias has not been mapped to a topic on this connection.
    #[error("topic alias {alias} was not set on this connection")]
    Unknown {
        /// The alias in the PUBLISH.
        alias: u16,
    },
    /// The PUBLISH has neither a topic nor an alias.
    #[error("PUBLISH has neither a topic nor a topic alias")]
    NoTopic,
}

impl AliasError {
    /// The reason code to send in DISCONNECT.
    #[must_use]
    pub const fn reason_code(self) -> ReasonCode {
        match self {
            Self::OutOfRange { .. } => ReasonCode::TOPIC_ALIAS_INVALID,
            Self::Unknown { .. } | Self::NoTopic => ReasonCode::PROTOCOL_ERROR,
        }
    }
}

/// How a PUBLISH to a client names its topic (MQTT 5.0 §3.3.2.3.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AliasUse {
    /// Send the topic without an alias.
    #[default]
    None,
    /// Send the topic together with this alias, which establishes the mapping.
    Set(u16),
    /// Send only this established alias, with an empty topic.
    Known(u16),
}

/// Topic aliases that the client set on this connection (MQTT 5.0 §3.3.2.3.4).
///
/// Memory: one slot per alias up to the highest one used, at most the announced maximum (L6).
#[derive(Debug, Clone, Default)]
pub struct AliasesIn {
    max: u16,
    topics: Vec<Option<TopicName>>,
}

impl AliasesIn {
    /// Creates an empty alias table. `max` is the Topic Alias Maximum announced in CONNACK.
    #[must_use]
    pub const fn new(max: u16) -> Self {
        Self { max, topics: Vec::new() }
    }

    /// Resolves the topic of a PUBLISH. `topic` is `None` if it was empty on the wire.
    ///
    /// # Errors
    /// [`AliasError`], after which the connection must end.
    pub fn resolve(
        &mut self,
        topic: Option<TopicName>,
        alias: Option<u16>,
    ) -> Result<TopicName, AliasError> {
        let Some(alias) = alias else { return topic.ok_or(AliasError::NoTopic) };
        if alias == 0 || alias > self.max {
            return Err(AliasError::OutOfRange { alias, max: self.max });
        }
        let slot = usize::from(alias - 1);
        let Some(topic) = topic else {
            let known = self.topics.get(slot).and_then(Option::as_ref);
            return known.cloned().ok_or(AliasError::Unknown { alias });
        };
        if self.topics.len() <= slot {
            self.topics.resize(slot + 1, None);
        }
        self.topics[slot] = Some(topic.clone());
        Ok(topic)
    }
}

/// Topic aliases that the broker sets towards a client. When all are in use, the least recently
/// used one is reassigned.
///
/// Memory: at most the smaller of the client's maximum and ours (L6).
#[derive(Debug, Clone, Default)]
pub(crate) struct AliasesOut {
    max: u16,
    /// Maps a topic to its index in `used`, which is the alias minus 1.
    slots: HashMap<TopicName, u16>,
    /// For each alias, its topic and the value of `uses` when it was last used.
    used: Vec<(TopicName, u64)>,
    uses: u64,
}

impl AliasesOut {
    pub(crate) fn new(max: u16) -> Self {
        Self { max, ..Self::default() }
    }

    pub(crate) const fn is_off(&self) -> bool {
        self.max == 0
    }

    /// Returns the alias to send for a topic. Call it only for a packet that will be written,
    /// because the client must see each mapping before the alias is used alone.
    ///
    /// Cost: one hash of the topic. A new topic causes a linear scan if all aliases are in use.
    #[inline]
    pub(crate) fn take(&mut self, topic: &TopicName) -> AliasUse {
        if self.is_off() {
            return AliasUse::None;
        }
        self.uses += 1;
        if let Some(slot) = self.slots.get(topic) {
            self.used[usize::from(*slot)].1 = self.uses;
            return AliasUse::Known(slot + 1);
        }
        let slot = self.free_slot();
        let owner = (topic.clone(), self.uses);
        match self.used.get_mut(usize::from(slot)) {
            Some(place) => {
                let former = std::mem::replace(place, owner);
                self.slots.remove(&former.0);
            }
            None => self.used.push(owner),
        }
        self.slots.insert(topic.clone(), slot);
        AliasUse::Set(slot + 1)
    }

    /// Returns the next unused slot, or else the least recently used one.
    fn free_slot(&self) -> u16 {
        if self.used.len() < usize::from(self.max) {
            return self.used.len() as u16;
        }
        let oldest = self.used.iter().enumerate().min_by_key(|(_, (_, uses))| *uses);
        oldest.map_or(0, |(slot, _)| slot as u16)
    }
}
