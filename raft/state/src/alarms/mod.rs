//! Active alarms, and a bounded history of deactivated ones.

pub(crate) mod command;
pub(crate) mod kind;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::digest::EntryHash;
use crate::types::{Millis, NodeId};
use command::{AlarmCommand, AlarmReply};

/// Maximum number of active alarms; further ones are refused.
const ACTIVE_MAX: usize = 10_000;

/// An active or past alarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// The alarm's name, such as `retained_full`.
    pub name: Arc<str>,
    /// The node that raised the alarm; 0 means the cluster as a whole.
    pub node: NodeId,
    /// A human-readable description.
    pub message: Arc<str>,
    /// Details as JSON text.
    pub details: Arc<str>,
    /// When the alarm was raised.
    pub activated_ms: Millis,
    /// When the alarm was deactivated; `None` while it is active.
    pub deactivated_ms: Option<Millis>,
}

/// The active alarms and the history.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Alarms {
    pub(crate) standing: BTreeMap<(Arc<str>, NodeId), Alarm>,
    pub(crate) history: VecDeque<Alarm>,
}

impl Alarms {
    /// The active alarms, ordered by name and node.
    pub fn standing(&self) -> impl ExactSizeIterator<Item = &Alarm> {
        self.standing.values()
    }

    /// The deactivated alarms, oldest first.
    pub fn history(&self) -> impl ExactSizeIterator<Item = &Alarm> {
        self.history.iter()
    }

    /// A hash of all alarms. It is costly, so [`State`](crate::State) caches it between alarm
    /// commands.
    pub(crate) fn digest(&self) -> u64 {
        let hash = EntryHash::new(8).u64(self.standing.len() as u64);
        self.standing.values().chain(&self.history).fold(hash, |h, alarm| h.value(alarm)).finish()
    }

    pub(crate) fn apply(&mut self, command: &AlarmCommand, history_max: u32) -> AlarmReply {
        match command {
            AlarmCommand::ClearHistory => {
                self.history.clear();
            }
            AlarmCommand::Activate { name, node, message, details, at_ms } => {
                let key = (name.clone(), *node);
                if let Some(alarm) = self.standing.get_mut(&key) {
                    alarm.message = message.clone();
                    alarm.details = details.clone();
                    return AlarmReply::Unchanged;
                }
                if self.standing.len() >= ACTIVE_MAX {
                    return AlarmReply::TooMany;
                }
                let alarm = Alarm {
                    name: name.clone(),
                    node: *node,
                    message: message.clone(),
                    details: details.clone(),
                    activated_ms: *at_ms,
                    deactivated_ms: None,
                };
                self.standing.insert(key, alarm);
            }
            AlarmCommand::Deactivate { name, node, at_ms } => {
                let Some(mut alarm) = self.standing.remove(&(name.clone(), *node)) else {
                    return AlarmReply::Unchanged;
                };
                alarm.deactivated_ms = Some(*at_ms);
                self.history.push_back(alarm);
                while self.history.len() > history_max as usize {
                    self.history.pop_front();
                }
            }
        }
        AlarmReply::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn activate(name: &str, at_ms: Millis) -> AlarmCommand {
        AlarmCommand::Activate {
            name: name.into(),
            node: 1,
            message: "m".into(),
            details: "{}".into(),
            at_ms,
        }
    }

    #[test]
    fn reactivating_an_active_alarm_keeps_its_activation_time() {
        let mut alarms = Alarms::default();
        assert_eq!(alarms.apply(&activate("a", 1), 10), AlarmReply::Done);
        assert_eq!(alarms.apply(&activate("a", 2), 10), AlarmReply::Unchanged);
        assert_eq!(alarms.standing().next().unwrap().activated_ms, 1);
    }

    #[test]
    fn alarm_history_is_bounded_and_drops_the_oldest_alarm() {
        let mut alarms = Alarms::default();
        for n in 0..5 {
            alarms.apply(&activate("a", n), 3);
            let end = AlarmCommand::Deactivate { name: "a".into(), node: 1, at_ms: n };
            assert_eq!(alarms.apply(&end, 3), AlarmReply::Done);
        }
        assert_eq!(alarms.history().map(|a| a.activated_ms).collect::<Vec<_>>(), [2, 3, 4]);
        assert_eq!(alarms.standing().len(), 0);
        alarms.apply(&AlarmCommand::ClearHistory, 3);
        assert_eq!(alarms.history().len(), 0);
    }
}
