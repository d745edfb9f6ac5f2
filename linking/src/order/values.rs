//! Makes sure that the last retained message that a link sends on a topic is the newest.
//!
//! If the remote has acknowledged an older message last, the newest value is sent again. This needs
//! nothing from the remote, so it works with any broker.

use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;
use std::time::Instant;

use spanmq_link_protocol::config::DEFAULT_CLASS;
use spanmq_state::{Millis, Stamp};

use super::{Front, PERIOD};
use crate::buffer::Landed;
use crate::context::{Common, LinkContext};
use crate::registry::LinkState;

/// Number of topics that are checked before other tasks get a turn.
const PORTION: usize = 1_024;

/// Checks the acknowledged values of all links against the store, until the node stops.
pub(crate) async fn correct(common: Common) {
    loop {
        tokio::time::sleep(PERIOD).await;
        for state in common.registry.all() {
            correct_link(&common, &state).await;
        }
    }
}

async fn correct_link(common: &Common, state: &Arc<LinkState>) {
    let Some(buffer) = state.buffer.read().clone() else { return };
    // Do not wait for a busy buffer, whose lock may be held during a disk write.
    let due = || buffer.try_lock().map(|it| it.sent_values.due(Instant::now()));
    let is_current = || common.ports.cluster.is_current();
    let Some(due) = due().filter(|it| !it.is_empty() && is_current()) else { return };
    let context = LinkContext::new(common, &state.entry.read().config, state);
    let (link, mut fronts) = (&context.link, HashMap::new());
    for portion in due.chunks(PORTION) {
        let (mut checked, mut outdated) = (Vec::new(), Vec::new());
        for (topic, landed) in portion {
            let Some(newer) = overtaken_by(common, topic, landed) else {
                checked.push((topic, landed));
                continue;
            };
            // A correction must not overtake the original, nor what its publisher sent before.
            let class = link.class_of(topic).map_or(DEFAULT_CLASS, |class| &class.name);
            let source = (newer.writer.node, class);
            if let Entry::Vacant(unknown) = fronts.entry(source) {
                let mut members = crate::nodes::others(common).into_iter();
                let node = members.find(|it| *it as u32 == source.0).unwrap_or(common.node_id);
                unknown.insert(Front::of(common, node, &link.name, class).await);
            }
            if fronts[&source].is_none_or(|it| it.has_passed(newer.at_ms)) {
                outdated.push((topic, landed));
            }
        }
        {
            let sent = &mut buffer.lock().sent_values;
            checked.into_iter().for_each(|(topic, landed)| sent.checked(topic, landed));
            outdated.retain(|(topic, landed)| sent.forget(topic, landed));
        }
        let topics = outdated.into_iter().map(|(topic, _)| topic.clone()).collect();
        crate::retained::send_again(&context, topics).await;
        tokio::task::yield_now().await;
    }
}

/// The stored value of `topic`, if the remote may have got it before the older message `landed`.
fn overtaken_by(common: &Common, topic: &str, landed: &Landed) -> Option<Stamp> {
    let stored = common.ports.cluster.get(|state| state.retained().stamp(topic))?;
    let landed_ms = || common.ports.cluster.date_ms() - landed.at.elapsed().as_millis() as Millis;
    (stored.replaces(&landed.stamp) && stored.at_ms <= landed_ms()).then_some(stored)
}
