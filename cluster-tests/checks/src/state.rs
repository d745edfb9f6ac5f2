//! State: after healing, each device's status and values are true on every node, at a remote that stores
//! them, and as the last message that a subscriber has received.

use std::collections::BTreeMap;
use std::fmt;

use crate::{Promise, Symptom, Violation};

/// What a topic must hold.
#[derive(Debug, Clone, Copy)]
pub enum Truth {
    /// The message with this number, which is the newest acknowledged retained one, or a later one.
    AtLeast(u64),
    /// Nothing, because a deletion was acknowledged last.
    Deleted,
    /// A will, because the device is gone.
    Offline,
}

/// What a topic holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value {
    Nothing,
    /// The device's message with this number.
    Message(u64),
    /// The will of the device's connection with this number.
    Will(u64),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing"),
            Self::Message(number) => write!(f, "#{number}"),
            Self::Will(connection) => write!(f, "the will of connection {connection}"),
        }
    }
}

/// The value of each topic as one node stores it, or as one subscriber last received it.
#[derive(Debug, Clone)]
pub struct View {
    pub name: String,
    /// Whether it is in the cluster of the devices.
    pub is_local: bool,
    pub is_store: bool,
    pub values: BTreeMap<String, Value>,
}

impl View {
    fn get(&self, topic: &str) -> Value {
        self.values.get(topic).copied().unwrap_or(Value::Nothing)
    }

    /// Compares the value of `topic` with what has been true since `since_us`.
    #[must_use]
    pub fn check(&self, topic: &str, truth: Truth, since_us: u64) -> Option<Violation> {
        let value = self.get(topic);
        let symptom = match (truth, value, self.is_local) {
            (Truth::Offline, Value::Will(_), _) | (Truth::Deleted, Value::Nothing, _) => {
                return None;
            }
            (Truth::AtLeast(least), Value::Message(number), _) if number >= least => return None,
            (Truth::Offline, _, true) => Symptom::MissingWill,
            (_, Value::Will(_), true) => Symptom::StaleWill,
            (_, Value::Will(_), false) => Symptom::RemoteStaleWill,
            (_, _, true) => Symptom::StaleValue,
            (_, _, false) => Symptom::RemoteStaleValue,
        };
        let wanted = match truth {
            Truth::AtLeast(number) => format!("#{number} was acknowledged"),
            Truth::Deleted => "its deletion was acknowledged".to_owned(),
            Truth::Offline => "the device is gone".to_owned(),
        };
        let text = format!("{} has {value} on {topic}, but {wanted}", self.name);
        Some(Violation::new(Promise::State, since_us, text).symptom(symptom))
    }
}

/// Honesty, once every retained sync reports `complete`: both clusters store the same value.
#[must_use]
pub fn false_complete(views: &[View], topic: &str, since_us: u64) -> Option<Violation> {
    let stored = |is_local| views.iter().find(|it| it.is_store && it.is_local == is_local);
    let (here, there) = (stored(true)?.get(topic), stored(false)?.get(topic));
    (here != there).then(|| {
        let text =
            format!("retained sync is complete, but {topic} is {here} in a and {there} in b");
        Violation::new(Promise::Honesty, since_us, text).symptom(Symptom::FalseComplete)
    })
}
