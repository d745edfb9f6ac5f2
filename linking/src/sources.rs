//! The pacing state of each source of messages: a link, by its name, or a site or bridge, by its
//! client ID. It outlasts the source's connections (see `pacing`).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use spanmq_link_protocol::mqtt::Intake;
use spanmq_state::NodeId;

/// At this number of known sources, those without a connection are forgotten.
const SOURCES_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct Sources {
    by_name: Mutex<HashMap<Arc<str>, Arc<Source>>>,
    /// The nodes that failed to say whether a subscriber is behind, each with the time of that.
    pub(crate) silent: Mutex<HashMap<NodeId, Instant>>,
}

pub(crate) struct Source {
    pub(crate) name: Arc<str>,
    pub(crate) intake: Mutex<Intake>,
    /// Serves the source's connections in the order in which they asked.
    pub(crate) turn: tokio::sync::Mutex<()>,
}

impl Sources {
    /// Registers a new connection of the source `name`.
    pub(crate) fn connect(&self, name: &str) -> Arc<Source> {
        let (now, mut by_name) = (Instant::now(), self.by_name.lock());
        if by_name.len() >= SOURCES_MAX {
            by_name.retain(|_, source| Arc::strong_count(source) > 1);
        }
        let new = |name: &Arc<str>| {
            let (intake, turn) = (Intake::new(now).into(), tokio::sync::Mutex::new(()));
            Arc::new(Source { name: name.clone(), intake, turn })
        };
        let source = by_name.entry(name.into()).or_insert_with_key(new).clone();
        source.intake.lock().connected(now);
        source
    }

    /// Records how many messages a source has reported as waiting.
    pub(crate) fn reported(&self, name: &str, messages: u64) {
        if let Some(source) = self.by_name.lock().get(name) {
            source.intake.lock().reported(Instant::now(), messages);
        }
    }
}
