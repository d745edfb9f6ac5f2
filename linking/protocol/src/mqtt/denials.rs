//! The filters that the remote refuses, and when to try them again.
//!
//! Some brokers refuse a subscription by closing the connection, and any local client can ask for such
//! filters. So once the remote has hung up, new filters are tried one at a time, and ever more seldom.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Filters;
use crate::reason::ReasonWord;

/// Refused filters are tried again after this long. After a hang-up it doubles with each round.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Hang-ups after which new filters go one at a time, and after which they wait for each other.
const HANGUPS_UNTIL_SINGLY: u32 = 2;
const HANGUPS_UNTIL_PACED: u32 = 4;
/// The first wait of a new filter. It doubles with each hang-up.
const TRIAL_PAUSE: Duration = Duration::from_secs(5);
const TRIAL_PAUSE_MAX: Duration = Duration::from_secs(60);
const HANGS_UP: &str = "it closes the connection";

#[derive(Debug, Default)]
pub(super) struct Denials {
    /// Each with how it was refused.
    denied: BTreeMap<String, String>,
    retry_at: Option<Instant>,
    /// Filters of the session that the remote has granted before.
    pub(super) accepted: Filters,
    /// Connections that ended before a SUBSCRIBE was answered, since all filters were last granted.
    hangups: u32,
    /// Retries since then.
    rounds: u32,
    /// The one filter that was unanswered at the last hang-up.
    suspect: Option<String>,
    trial_at: Option<Instant>,
}

impl Denials {
    pub(super) fn contains(&self, filter: &str) -> bool {
        self.denied.contains_key(filter)
    }

    /// Each filter, and how it was refused.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&String, &String)> {
        self.denied.iter()
    }

    pub(super) fn deny(&mut self, now: Instant, filter: String, how: String) {
        self.accepted.remove(&filter);
        self.denied.insert(filter, how);
        let pause = (RETRY_PAUSE * 2_u32.pow(self.rounds.min(6))).min(RETRY_PAUSE_MAX);
        self.retry_at.get_or_insert(now + pause);
    }

    /// The connection has ended before the SUBSCRIBE of `filters` was answered.
    pub(super) fn hung_up(&mut self, now: Instant, word: ReasonWord, filters: Vec<String>) {
        // Without DISCONNECT "Not authorized", it may have been the line.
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

    /// Whether filters that have cost a connection before are being tried again.
    pub(super) fn is_retrying(&self) -> bool {
        self.rounds > 0
    }

    pub(super) fn are_trials_paused(&self) -> bool {
        self.trial_at.is_some()
    }

    /// Every planned filter is granted.
    pub(super) fn all_granted(&mut self) {
        if self.denied.is_empty() {
            (self.hangups, self.rounds, self.suspect) = (0, 0, None);
        }
    }

    /// Forgets the refusals that are due, unless they are to be kept. Returns whether to plan again.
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
