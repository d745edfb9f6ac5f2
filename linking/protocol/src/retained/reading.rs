//! Plans which filters a link subscribes to, and how many at once, to read the remote's retained
//! messages and compare them with the local ones.
//!
//! The plan survives a reconnect, so an interrupted comparison continues where it stopped. MQTT
//! cannot resume the retained messages of a single filter, so a filter whose results are truncated
//! is split into narrower ones.

use std::collections::{BTreeSet, VecDeque};

use spanmq_reason_code::ReasonCode;
use spanmq_topic::{is_subset, matches};

use crate::reason::ReasonWord;

/// Decides how a filter such as `d/#` is split into narrower ones. If the topics received have at
/// most this many distinct endings, there is one filter per ending (`d/+/state`); otherwise one per
/// value of the next level (`d/1/#`).
const ENDINGS_MAX: usize = 64;
/// Maximum number of narrower filters that may be added, in place of filters with too many results,
/// during one read of the remote's retained messages.
const NARROWER_MAX: usize = 10_000;
/// A filter is replaced by narrower ones after the connection was lost this many times while its
/// retained messages were being read.
const INTERRUPTIONS_MAX: u32 = 2;

/// What a refusal in SUBACK means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The connection has too many subscriptions; the filter is read later.
    OverQuota,
    Denied,
}

/// The filters whose retained messages must still be read from the remote, to compare them with the
/// local ones. Topics and filters are in the remote's namespace.
#[derive(Debug, Default)]
pub struct ReadPlan {
    /// The filters with which the plan began.
    initial: Vec<String>,
    pending: VecDeque<String>,
    /// The topics whose retained values have been received.
    pub seen: BTreeSet<String>,
    pub denied: Vec<String>,
    /// The first filter for which the remote's retained messages were incomplete.
    pub truncated: Option<String>,
    /// Subscriptions that the remote allows on one connection, as far as is known.
    pub at_once: usize,
    narrower: usize,
    /// The filter whose retained messages were being read when the connection was last lost, and
    /// how many times in a row that happened with this filter.
    interrupted: Option<(String, u32)>,
}

impl ReadPlan {
    pub fn new(at_once: usize, initial: Vec<String>) -> Self {
        Self {
            at_once: at_once.max(1),
            pending: initial.clone().into(),
            initial,
            ..Self::default()
        }
    }

    pub fn add(&mut self, filters: impl IntoIterator<Item = String>) {
        self.pending.extend(filters);
    }

    /// The next filters to read retained messages from. They stay pending until [`Self::done`] is
    /// called for them.
    pub fn next(&self, count: usize) -> Vec<String> {
        self.pending.iter().take(count.min(self.at_once)).cloned().collect()
    }

    pub fn done(&mut self, filter: &str) {
        let position = self.pending.iter().position(|pending| pending == filter);
        position.and_then(|position| self.pending.remove(position));
    }

    /// Whether the remote has denied a filter of `topic`, and has not granted a narrower one.
    pub fn is_denied(&self, topic: &str) -> bool {
        let granted = |it: &&String| is_subset(topic, it) && !self.denied.contains(it);
        let is_excepted = |wide| self.initial.iter().filter(granted).any(|it| is_subset(it, wide));
        self.denied.iter().any(|filter| is_subset(topic, filter) && !is_excepted(filter))
    }

    /// Handles a SUBACK refusal of `filter` while the connection had `granted` subscriptions.
    pub fn refused(&mut self, filter: &str, code: ReasonCode, granted: usize) -> Refusal {
        // MQTT 3.1.1 has only one failure code, so assume that the remote's subscription limit was
        // reached, unless the connection had no other subscription.
        if matches!(code, ReasonCode::UNSPECIFIED_ERROR | ReasonCode::QUOTA_EXCEEDED) && granted > 0
        {
            self.at_once = self.at_once.min(granted);
            return Refusal::OverQuota;
        }
        self.done(filter);
        self.denied.push(filter.to_owned());
        Refusal::Denied
    }

    /// Handles a disconnect with `held` subscriptions granted or requested. Returns whether the
    /// next attempt will read different filters, or fewer at once.
    pub fn interrupted(&mut self, word: ReasonWord, held: usize, was_subscribing: bool) -> bool {
        let Some(filter) = self.pending.front().cloned() else { return false };
        let is_refusal =
            was_subscribing && (word.is_hang_up() || word == ReasonWord::QuotaExceeded);
        if is_refusal && held > 1 {
            self.at_once = held / 2;
            return true;
        }
        let before = self.interrupted.take().filter(|(of, _)| *of == filter);
        let count = before.map_or(1, |(_, count)| count + 1);
        if count < INTERRUPTIONS_MAX {
            self.interrupted = Some((filter, count));
            return false;
        }
        if is_refusal {
            self.refused(&filter, ReasonCode::NOT_AUTHORIZED, 0);
        } else if self.split(&filter) {
            self.done(&filter);
            self.truncated.get_or_insert(filter);
        }
        true
    }

    /// Records that the remote dropped some retained messages of `filter`, and adds narrower
    /// filters to read them with.
    pub fn cut_short(&mut self, filter: &str) {
        self.truncated.get_or_insert_with(|| filter.to_owned());
        self.split(filter);
    }

    /// Adds narrower filters for `PREFIX#`, derived from the topics received. Returns whether it
    /// did.
    fn split(&mut self, filter: &str) -> bool {
        let Some(prefix) = filter.strip_suffix('#') else { return false };
        let depth = prefix.matches('/').count();
        let topics = self.seen.iter().filter(|topic| matches(topic, filter));
        let rests = topics.filter_map(|topic| topic.splitn(depth + 1, '/').nth(depth));
        let (beginnings, endings): (BTreeSet<_>, BTreeSet<_>) =
            rests.filter_map(|rest| rest.split_once('/')).unzip();
        let narrower: Vec<_> = match endings.len() <= ENDINGS_MAX {
            true => endings.iter().map(|ending| format!("{prefix}+/{ending}")).collect(),
            false => beginnings.iter().map(|beginning| format!("{prefix}{beginning}/#")).collect(),
        };
        self.narrower += narrower.len();
        let is_split = !narrower.is_empty() && self.narrower <= NARROWER_MAX;
        self.pending.extend(narrower.into_iter().filter(|_| is_split));
        is_split
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(filters: &[&str], seen: impl IntoIterator<Item = String>) -> ReadPlan {
        let mut plan = ReadPlan::new(100, filters.iter().map(ToString::to_string).collect());
        plan.seen.extend(seen);
        plan
    }

    #[test]
    fn filter_with_incomplete_retained_results_is_split_by_topic_suffix_or_next_level() {
        let narrower = |seen: Vec<String>| {
            let mut plan = plan(&[], seen);
            plan.cut_short("d/#");
            assert_eq!(plan.truncated.as_deref(), Some("d/#"));
            plan.next(100)
        };
        let devices = (0..100).flat_map(|n| [format!("d/{n}/config"), format!("d/{n}/state")]);
        assert_eq!(narrower(devices.collect()), ["d/+/config", "d/+/state"]);
        let sites = (0..100).map(|n| format!("d/{}/{n}", n % 2));
        assert_eq!(narrower(sites.collect()), ["d/0/#", "d/1/#"]);
        assert!(narrower((0..100).map(|n| format!("d/{n}")).collect()).is_empty());
    }

    #[test]
    fn retained_read_resumes_after_one_disconnect_and_uses_narrower_filters_after_two() {
        let mut plan = plan(&["a/#", "b/#"], ["b/1/state".to_owned()]);
        plan.done("a/#");
        assert!(!plan.interrupted(ReasonWord::ConnectionLost, 1, false));
        assert_eq!(plan.next(100), ["b/#"]);
        assert!(plan.interrupted(ReasonWord::ConnectionLost, 1, false));
        assert_eq!(plan.next(100), ["b/+/state"]);
    }

    #[test]
    fn fewer_filters_are_read_at_once_after_hitting_a_subscription_quota() {
        let mut plan = plan(&["a", "b"], []);
        assert_eq!(plan.refused("b", 0x80.into(), 50), Refusal::OverQuota);
        assert_eq!((plan.at_once, plan.next(100).len()), (50, 2));
        assert!(plan.interrupted(ReasonWord::ConnectionLost, 50, true));
        assert_eq!(plan.at_once, 25);
        assert_eq!(plan.refused("b", 0x80.into(), 0), Refusal::Denied);
        assert!(plan.is_denied("b") && plan.next(100) == ["a"]);
    }
}
