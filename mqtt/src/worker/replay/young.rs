//! Remembers new subscriptions for as long as a retained message that was routed before them can still
//! be stored. Such a message reaches them neither live nor in their replay.

use spanmq_clock::Instant;
use spanmq_state::{CONCURRENT_MS, Millis, Revision};
use spanmq_topic::{FilterTable, TopicFilter};

use super::order::{STORING_MAX, Since};
use crate::ports::StoredWrite;
use crate::worker::mail::SlotKey;

/// Maximum number of subscriptions in one generation. More end the generation early.
const SUBSCRIPTIONS_MAX: usize = 100_000;

/// A subscription whose replay began recently.
#[derive(Clone)]
pub(crate) struct Young {
    pub(crate) key: SlotKey,
    pub(crate) filter: TopicFilter,
    pub(super) since: Since,
    /// The date of its SUBACK. Later messages reach it live.
    pub(super) granted_ms: Millis,
    /// The last Raft index that this node had applied then. Its replay has the writes up to there.
    pub(super) applied: Revision,
}

#[derive(Default)]
struct Generation {
    /// The subscriptions that are not in `table` yet. Most never need it.
    unsorted: Vec<Young>,
    table: FilterTable<Vec<Young>>,
    count: usize,
}

#[derive(Default)]
pub(super) struct YoungSubscriptions {
    generations: [Generation; 2],
    rotated_at: Option<Instant>,
}

impl YoungSubscriptions {
    pub(super) fn add(&mut self, now: Instant, young: Young) {
        if self.generations[0].count >= SUBSCRIPTIONS_MAX {
            self.rotate(now);
        }
        self.generations[0].count += 1;
        self.generations[0].unsorted.push(young);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if self.rotated_at.is_none_or(|at| now.saturating_duration_since(at) >= STORING_MAX) {
            self.rotate(now);
        }
    }

    fn rotate(&mut self, now: Instant) {
        self.generations[1] = std::mem::take(&mut self.generations[0]);
        self.rotated_at = Some(now);
    }

    /// Calls `found` for each subscription that may have missed `write`.
    pub(super) fn missing(&mut self, write: &StoredWrite, mut found: impl FnMut(&Young)) {
        let may_have_missed = |it: &&Young| {
            it.applied < write.revision && write.at_ms <= it.granted_ms + CONCURRENT_MS
        };
        for Generation { unsorted, table, .. } in &mut self.generations {
            for young in std::mem::take(unsorted) {
                table.get_or_insert_with(&young.filter, Vec::new).push(young);
            }
            table.for_each_match(&write.topic, |all| {
                // The newest come last, and the older ones cannot have missed what these have not.
                let recent = all.iter().rev();
                let recent = recent.take_while(|it| write.at_ms <= it.granted_ms + CONCURRENT_MS);
                recent.filter(may_have_missed).for_each(&mut found);
            });
        }
    }
}
