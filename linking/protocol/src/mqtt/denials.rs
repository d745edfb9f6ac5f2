//! Tracks the filters that the remote refuses, and schedules their retries.
//!
//! Some brokers refuse a subscription by closing the connection, and any local client can request
//! such a filter. So after the remote has closed the connection, new filters are tried one at a
//! time, with growing delays.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Filters;
use crate::reason::ReasonWord;

/// Delay before refused filters are retried. It doubles with each round if the remote refuses by
/// closing the connection.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(600);
/// After this many disconnects during a SUBSCRIBE, new filters are tried one at a time. After
/// `HANGUPS_UNTIL_PACED`, the attempts are also delayed.
const HANGUPS_UNTIL_SINGLY: u32 = 2;
const HANGUPS_UNTIL_PACED: u32 = 4;
/// Initial delay between subscribing to one new filter and the next, once the remote has repeatedly
/// closed the connection on a SUBSCRIBE. It doubles with each further disconnect.
const TRIAL_PAUSE: Duration = Duration::from_secs(5);
const TRIAL_PAUSE_MAX: Duration = Duration::from_secs(60);
const HANGS_UP: &str = "it closes the connection";

#[derive(Debug, Default)]
pub(super) struct Denials {
    /// Maps each refused filter to a description of the refusal.
    denied: BTreeMap<String, String>,
    retry_at: Option<Instant>,
    /// The filters that the remote has already granted in the link's MQTT session.
    pub(super) accepted: Filters,
    /// Number of connections closed with a SUBSCRIBE pending, since all filters were last granted.
    hangups: u32,
    /// How often the refused filters were retried while subscribing to one filter at a time. Each
    /// retry doubles the next delay. Reset when the remote has granted all filters.
    rounds: u32,
    /// The filter suspected of causing the last disconnect: the only filter of the SUBSCRIBE that
    /// was then unacknowledged. `None` if that SUBSCRIBE had several filters.
    suspect: Option<String>,
    trial_at: Option<Instant>,
}

impl Denials {
    pub(super) fn contains(&self, filter: &str) -> bool {
        self.denied.contains_key(filter)
    }

    /// Iterates over the refused filters, each with a description of the refusal.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&String, &String)> {
        self.denied.iter()
    }

    pub(super) fn deny(&mut self, now: Instant, filter: String, how: String) {
        self.accepted.remove(&filter);
        self.denied.insert(filter, how);
        let pause = (RETRY_PAUSE * 2_u32.pow(self.rounds.min(6))).min(RETRY_PAUSE_MAX);
        self.retry_at.get_or_insert(now + pause);
    }

    /// Records that the connection closed before the SUBSCRIBE for `filters` was acknowledged.
    pub(super) fn hung_up(&mut self, now: Instant, word: ReasonWord, filters: Vec<String>) {
        // Blame the filters at once only after a "Not authorized" DISCONNECT. Any other close may
        // be a network failure, so it must happen again before a filter counts as refused.
        let is_explicit = word == ReasonWord::AclDenied;
        self.hangups += if is_explicit && self.hangups == 0 { HANGUPS_UNTIL_SINGLY } else { 1 };
        self.accepted.retain(|filter| !filters.contains(filter));
        let only = <[String; 1]>::try_from(filters).ok().map(|[filter]| filter);
        let before = std::mem::replace(&mut self.suspect, only.clone());
        let is_repeat = before == only && self.hangups > HANGUPS_UNTIL_SINGLY;
        if let Some(filter) = only.filter(|_| is_explicit || is_repeat) {
            self.deny(now, filter, HANGS_UP.to_owned());
        }
        if let Some(doublings) = self.hangups.checked_sub(HANGUPS_UNTIL_PACED) {
            let pause = TRIAL_PAUSE * 2_u32.pow(doublings.min(6));
            self.trial_at = Some(now + pause.min(TRIAL_PAUSE_MAX));
        }
    }

    pub(super) fn tries_singly(&self) -> bool {
        self.hangups >= HANGUPS_UNTIL_SINGLY
    }

    /// Whether filters that previously caused a disconnect are being retried.
    pub(super) fn is_retrying(&self) -> bool {
        self.rounds > 0
    }

    pub(super) fn are_trials_paused(&self) -> bool {
        self.trial_at.is_some()
    }

    /// Resets the retry back-off, unless a filter is still refused. Call it once the remote has
    /// granted all requested filters.
    pub(super) fn all_granted(&mut self) {
        if self.denied.is_empty() {
            (self.hangups, self.rounds, self.suspect) = (0, 0, None);
        }
    }

    /// Forgets the refused filters once their retry is due, except those for which `keeps` is true.
    /// Returns whether the caller must work out again which filters to subscribe to.
    pub(super) fn tick(&mut self, now: Instant, keeps: impl Fn(&str) -> bool) -> bool {
        let may_try = self.trial_at.take_if(|at| now >= *at).is_some();
        if self.retry_at.take_if(|at| now >= *at).is_none() {
            return may_try;
        }
        let before = self.denied.len();
        self.denied.retain(|filter, _| keeps(filter));
        let has_forgotten = self.denied.len() < before;
        self.rounds += u32::from(has_forgotten && self.tries_singly());
        self.retry_at = (!self.denied.is_empty()).then(|| now + RETRY_PAUSE);
        may_try || has_forgotten
    }
}
