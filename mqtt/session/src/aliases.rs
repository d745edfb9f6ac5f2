//! Topic aliases, in both directions.

use std::collections::HashMap;

use spanmq_topic::TopicName;

use crate::reason;

/// Why the topic of a PUBLISH from a client cannot be told. The connection ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AliasError {
    /// 0, or above what CONNACK allowed.
    #[error("topic alias {alias} is outside 1–{max}")]
    OutOfRange {
        /// As received.
        alias: u16,
        /// As announced.
        max: u16,
    },
    /// No topic was given for it on this connection.
    #[error("topic alias {alias} was not set on this connection")]
    Unknown {
        /// As received.
        alias: u16,
    },
    /// Neither topic nor alias.
    #[error("PUBLISH has neither a topic nor a topic alias")]
    NoTopic,
}

impl AliasError {
    /// The code of the DISCONNECT.
    #[must_use]
    pub const fn reason_code(self) -> u8 {
        match self {
            Self::OutOfRange { .. } => reason::TOPIC_ALIAS_INVALID,
            Self::Unknown { .. } | Self::NoTopic => reason::PROTOCOL_ERROR,
        }
    }
}

/// How a PUBLISH to a client names its topic (MQTT 5.0 §3.3.2.3.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AliasUse {
    /// The topic, no alias.
    #[default]
    None,
    /// The topic, and this alias for it from now on.
    Set(u16),
    /// Only this alias; the topic is empty.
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
    /// None set yet; `max` is what CONNACK announces.
    #[must_use]
    pub const fn new(max: u16) -> Self {
        Self { max, topics: Vec::new() }
    }

    /// The topic of a PUBLISH. `topic` is `None` if it was empty on the wire.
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

/// Topic aliases that we set towards a client; the least recently used one makes room.
///
/// Memory: at most the smaller of the client's maximum and ours (L6).
#[derive(Debug, Clone, Default)]
pub(crate) struct AliasesOut {
    max: u16,
    /// Topic → alias − 1, the place in `used`.
    slots: HashMap<TopicName, u16>,
    /// Who has the alias, and the time of its last use.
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

    /// The alias to send for a topic. Call it only when the packet is really written: the client
    /// must see each alias set before it is used.
    ///
    /// Cost: one hash of the topic; a new topic when all are in use looks through all of them.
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

    /// The next unused slot, or that of the topic used longest ago.
    fn free_slot(&self) -> u16 {
        if self.used.len() < usize::from(self.max) {
            return self.used.len() as u16;
        }
        let oldest = self.used.iter().enumerate().min_by_key(|(_, (_, uses))| *uses);
        oldest.map_or(0, |(slot, _)| slot as u16)
    }
}
