//! The settings that this node runs with, for reloads and for the support bundle.

use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use spanmq_config::{Effective, Origin, needs_restart, waiting_for_restart};

/// The settings of the start and of the last reload. Secrets are `***`.
#[derive(Default)]
pub(crate) struct RunningSettings {
    at_start: Vec<Effective>,
    reloaded: Mutex<Option<Vec<Effective>>>,
}

impl RunningSettings {
    pub(crate) fn new(at_start: Vec<Effective>) -> Self {
        Self { at_start, reloaded: Mutex::new(None) }
    }

    /// Records a reload, and returns the changed keys that need a restart.
    pub(crate) fn reload(&self, now: &[Effective]) -> Vec<String> {
        *self.reloaded.lock() = Some(now.to_vec());
        waiting_for_restart(&self.at_start, now)
    }

    /// The values in force, with those that the operator has set apart from the defaults.
    pub(crate) fn to_json(&self) -> Value {
        let reloaded = self.reloaded.lock();
        let now = reloaded.as_ref().unwrap_or(&self.at_start);
        let is_fixed = |it: &&Effective| needs_restart(&it.key.to_string());
        let (mut set, mut defaults) = (Map::new(), Map::new());
        for it in self.at_start.iter().filter(is_fixed).chain(now.iter().filter(|it| !is_fixed(it)))
        {
            let part = if it.origin == Origin::Default { &mut defaults } else { &mut set };
            part.insert(it.key.to_string(), it.value.clone());
        }
        let waiting = waiting_for_restart(&self.at_start, now);
        json!({ "set": set, "waiting_for_restart": waiting, "defaults": defaults })
    }
}
