//! A client's most recent denied publishes and subscriptions, for its page in the web UI.

use crate::query::DeniedAction;

/// Maximum number of distinct denied publishes and subscriptions that are remembered per session.
/// The least recent one is evicted.
const KEPT: usize = 10;
/// Longer topics are truncated, so that a denied client cannot pin much memory.
const TOPIC_BYTES_MAX: usize = 256;

/// A session's denied actions, oldest first. Allocates nothing until the first denial.
#[derive(Debug, Default)]
pub(crate) struct Denied(pub(super) Vec<DeniedAction>);

impl Denied {
    /// Records a denial. `reason` is called only if the action is not in the list yet.
    pub(crate) fn note(
        &mut self,
        is_publish: bool,
        topic: &str,
        at_ms: u64,
        reason: impl FnOnce() -> String,
    ) {
        let topic = &topic[..topic.floor_char_boundary(TOPIC_BYTES_MAX)];
        let known =
            self.0.iter().position(|one| one.is_publish == is_publish && one.topic == topic);
        let action = match known {
            Some(index) => self.0.remove(index),
            None => DeniedAction {
                is_publish,
                topic: topic.to_owned(),
                reason: reason(),
                count: 0,
                at_ms,
            },
        };
        if self.0.len() >= KEPT {
            self.0.remove(0);
        }
        self.0.push(DeniedAction { count: action.count + 1, at_ms, ..action });
    }

    pub(crate) fn newest_first(&self) -> Vec<DeniedAction> {
        self.0.iter().rev().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_denied_actions_counts_repeats_and_is_bounded() {
        let mut denied = Denied::default();
        for n in 0..100 {
            denied.note(true, &format!("{n}/{}", "主".repeat(500)), n, String::new);
            denied.note(false, "again", n, String::new);
        }
        let all = denied.newest_first();
        assert_eq!((all.len(), all[0].count, all[0].at_ms), (KEPT, 100, 99));
        assert!(all.iter().all(|one| one.topic.len() <= TOPIC_BYTES_MAX));
    }
}
