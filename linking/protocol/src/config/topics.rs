//! A link's `topics`: the filters that this cluster wants to receive (C-6…C-8).

use std::sync::Arc;

use super::ValidationError;
use super::error::{LISTED_MAX, quoted};
use super::fields::Fields;
use serde_json::{Map, Value, json};
use spanmq_topic::{FilterTable, TopicFilter, intersect, intersections, union};

/// A link's filters must not overlap these reserved topics (C-7).
const FORBIDDEN: &str = "$LINK/#";
const SHARED_FILTER_ADVICE: &str = "Give the filter without $share/GROUP/ or $queue/. Local shared subscriptions still receive the link's messages.";

/// A validated filter list: every filter is well formed, none is under `$LINK/`, and none is
/// covered by another. Clones share the data, because some links have thousands of filters.
#[derive(Debug, Clone, Default)]
pub struct TopicList(Arc<Topics>);

#[derive(Debug, Default)]
struct Topics {
    filters: Vec<TopicFilter>,
    table: FilterTable<()>,
}

impl PartialEq for TopicList {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.filters == other.0.filters
    }
}

impl Eq for TopicList {}

impl TopicList {
    /// Parses and validates a list of topic filters.
    ///
    /// # Errors
    /// One error, either `invalid_topics` with the causes or `redundant_topics`, without a path.
    pub fn new(texts: &[String]) -> Result<TopicList, ValidationError> {
        let (mut causes, mut invalid) = (Map::new(), 0);
        let mut filters = Vec::with_capacity(texts.len());
        for text in texts {
            let cause = match TopicFilter::new(text.as_str()) {
                Err(bad) => bad.cause(),
                Ok(filter) if intersect(&filter, FORBIDDEN).is_some() => "topic_not_allowed",
                Ok(filter) => {
                    filters.push(filter);
                    continue;
                }
            };
            invalid += 1;
            if invalid <= LISTED_MAX {
                causes.insert(quoted(text), cause.into());
            }
        }
        if invalid > 0 {
            let is_shared = causes.values().any(|cause| cause == "share_not_allowed");
            let mut error = refusal("invalid_topics", (causes.into(), invalid), texts);
            error
                .body
                .extend(is_shared.then(|| ("advice".to_owned(), SHARED_FILTER_ADVICE.into())));
            return Err(error);
        }
        let redundant = union(&filters).redundant;
        if !redundant.is_empty() {
            let names = redundant.iter().take(LISTED_MAX).map(|filter| quoted(filter)).collect();
            return Err(refusal("redundant_topics", (names, redundant.len()), texts));
        }
        Ok(Self::of(filters))
    }

    fn of(filters: Vec<TopicFilter>) -> Self {
        let table = filters.iter().map(|filter| (filter.clone(), ())).collect();
        TopicList(Arc::new(Topics { filters, table }))
    }

    /// Reads the field `name`. `None` if it is absent or invalid.
    pub(super) fn read(fields: &mut Fields<'_, '_>, name: &'static str) -> Option<Self> {
        Self::new(&fields.texts(name)?).map_err(|error| fields.fail(name, error)).ok()
    }

    /// Removes the filters that `is_taken` selects, and returns them.
    pub(super) fn take(&mut self, is_taken: impl Fn(&str) -> bool) -> Vec<TopicFilter> {
        let (taken, kept): (Vec<_>, _) = self.iter().cloned().partition(|it| is_taken(it));
        if !taken.is_empty() {
            *self = Self::of(kept);
        }
        taken
    }

    pub fn is_empty(&self) -> bool {
        self.0.filters.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &TopicFilter> {
        self.0.filters.iter()
    }

    /// Whether a topic received from the remote matches one of the link's filters (T-7).
    pub fn matches(&self, topic: &str) -> bool {
        self.0.table.matches_any(topic)
    }

    /// Whether a single filter in the list matches every topic that `filter` matches.
    pub fn covers(&self, filter: &str) -> bool {
        self.iter().any(|wide| spanmq_topic::is_subset(filter, wide))
    }

    /// Intersects a subscription with the list, giving the filters to announce to the remote (T-4).
    pub fn intersections(&self, subscription: &str) -> Vec<TopicFilter> {
        // Fast path: most subscriptions have no wildcards, and some links have thousands of
        // filters.
        if !subscription.contains(['+', '#']) {
            let name = TopicFilter::new(subscription).ok().filter(|name| self.matches(name));
            return name.into_iter().collect();
        }
        intersections(subscription, &self.0.filters)
    }
}

/// An error about `count` filters, of which `topics` has the first.
fn refusal(reason: &str, (topics, count): (Value, usize), given: &[String]) -> ValidationError {
    let given = Vec::from_iter(given.iter().take(LISTED_MAX).map(|text| quoted(text)));
    let mut error = json!({ "reason": { "reason": reason, "topics": topics }, "value": given });
    if count > LISTED_MAX {
        error["advice"] = format!("Only the first {LISTED_MAX} of {count} are listed.").into();
    }
    ValidationError::new(error)
}
