//! Remembers new subscriptions for as long as a retained message that was routed before them can still
//! be stored. Such a message reaches them neither live nor in their replay. The same holds for a value that is
//! fetched from a remote after their replay has begun, however long that takes.

use std::collections::BTreeMap;
use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_state::{CONCURRENT_MS, Millis, Revision};
use spanmq_topic::{FilterTable, TopicFilter};
use tokio::sync::mpsc;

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
    /// The subscriptions whose replay has not waited for their fetch, each with that fetch. The last
    /// writes of a fetch are reported after its end, so an entry stays for one more period without it.
    owed: BTreeMap<(SlotKey, TopicFilter), (Young, Option<Fetching>)>,
    /// An index of `owed`, which also has the entries that were replaced since `swept_at`.
    owed_index: Generation,
    swept_at: Option<Instant>,
}

type Fetching = Arc<mpsc::Receiver<()>>;

impl Generation {
    fn for_each_match(&mut self, topic: &str, mut visit: impl FnMut(&[Young])) {
        for young in std::mem::take(&mut self.unsorted) {
            self.table.get_or_insert_with(&young.filter, Vec::new).push(young);
        }
        self.table.for_each_match(topic, |all| visit(all));
    }
}

impl YoungSubscriptions {
    pub(super) fn add(&mut self, now: Instant, young: Young) {
        if self.generations[0].count >= SUBSCRIPTIONS_MAX {
            self.rotate(now);
        }
        self.generations[0].count += 1;
        self.generations[0].unsorted.push(young);
    }

    pub(super) fn owe(&mut self, young: Young, fetching: Fetching) {
        self.owed_index.unsorted.push(young.clone());
        self.owed.insert((young.key, young.filter.clone()), (young, Some(fetching)));
    }

    pub(super) fn expire(&mut self, now: Instant, exists: impl Fn(SlotKey, &TopicFilter) -> bool) {
        let is_due = |at: Instant| now.saturating_duration_since(at) >= STORING_MAX;
        if self.rotated_at.is_none_or(is_due) {
            self.rotate(now);
        }
        if self.swept_at.is_none_or(is_due) {
            self.owed.retain(|(key, filter), (_, fetching)| {
                let was_fetching = fetching.is_some();
                fetching.take_if(|it| it.is_closed());
                was_fetching && exists(*key, filter)
            });
            let unsorted = self.owed.values().map(|(young, _)| young.clone()).collect();
            (self.owed_index, self.swept_at) =
                (Generation { unsorted, ..Generation::default() }, Some(now));
        }
    }

    fn rotate(&mut self, now: Instant) {
        self.generations[1] = std::mem::take(&mut self.generations[0]);
        self.rotated_at = Some(now);
    }

    /// Calls `found` for each subscription that may have missed `write`, perhaps more than once.
    pub(super) fn missing(&mut self, write: &StoredWrite, mut found: impl FnMut(&Young)) {
        let owed = write.is_fetched.then_some(&mut self.owed_index);
        for generation in self.generations.iter_mut().chain(owed) {
            generation.for_each_match(&write.topic, |all| {
                // The newest come last, and the older ones cannot have missed what these have not.
                let recent = all.iter().rev();
                let recent = recent.take_while(|it| {
                    write.is_fetched || write.at_ms <= it.granted_ms + CONCURRENT_MS
                });
                recent.filter(|it| it.applied < write.revision).for_each(&mut found);
            });
        }
    }
}
