//! The last publishes and subscriptions that a client was refused, for its page in the web UI.

use crate::query::DeniedAction;

/// Distinct actions kept per session; the least recent one makes room.
const KEPT: usize = 10;
/// Longer topics are cut, so that a refused client cannot pin memory.
const TOPIC_BYTES_MAX: usize = 256;

/// Oldest first. Allocates nothing until something is refused.
#[derive(Debug, Default)]
pub(crate) struct Denied(Vec<DeniedAction>);

impl Denied {
    /// `reason` is only called for an action that is not in the list yet.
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
    fn repeats_are_counted_and_the_list_stays_small() {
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
