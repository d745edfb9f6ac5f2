//! Keeps the link's subscriptions at the remote in sync with the filters that this cluster wants.
//!
//! MQTT cannot list a session's subscriptions, so the cluster records each one before subscribing.
//! Whichever node runs the link next can then unsubscribe from those that are no longer wanted.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::time::Instant;

use spanmq_reason_code::ReasonCode;
use spanmq_topic::{TopicFilter, is_subset, matches};

use super::denials::Denials;
use super::plan::{Plan, plan};
use super::{Command, Filters, Remote};
use crate::line::Progress;
use crate::reason::{Reason, ReasonWord};

/// Maximum filters per SUBSCRIBE or UNSUBSCRIBE packet, because hosted brokers limit their number.
pub const FILTERS_PER_PACKET: usize = 8;
/// Packet IDs from this value up are used for subscription requests, lower ones for messages.
pub(super) const FIRST_ID: u16 = 0xF000;
/// Maximum number of unacknowledged SUBSCRIBE or UNSUBSCRIBE packets.
const PACKETS_MAX: usize = 16;

#[derive(Debug)]
enum Request {
    Subscribe(Vec<String>),
    Unsubscribe(Vec<String>),
}

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    topics: Vec<TopicFilter>,
    limit: usize,
    /// The filters that this cluster wants from the remote, according to the replicated state.
    /// Nothing is unsubscribed while this is still `None`.
    demand: Option<Vec<TopicFilter>>,
    /// Filters that a local client has just subscribed to, and whose SUBACK waits for the remote,
    /// each with the time of the request. An entry is removed once `demand` has been updated after
    /// that time.
    pinned: BTreeMap<TopicFilter, Instant>,
    /// The filters wanted from the remote: the union of `demand` and `pinned`. It is refreshed only
    /// once the previous set has been applied at the remote, because with constant changes the link
    /// would otherwise keep subscribing and never get to unsubscribing.
    wanted: Option<Vec<TopicFilter>>,
    is_outdated: bool,
    plan: Plan,
    is_planned: bool,
    is_in_sync: bool,
    recorded: Filters,
    is_recording: bool,
    /// Filters that the remote session may be subscribed to.
    possible: Filters,
    /// Filters that the remote session is known to be subscribed to, with the granted QoS.
    granted: BTreeMap<String, ReasonCode>,
    denials: Denials,
    has_new_denial: bool,
    requests: BTreeMap<NonZeroU16, Request>,
    /// When the last SUBSCRIBE or UNSUBSCRIBE was sent or acknowledged. The next field, `moved_at`,
    /// is the last time that the connection transferred data that the acknowledgement has to wait
    /// behind.
    asked_at: Option<Instant>,
    moved_at: Option<Instant>,
}

impl Subscriptions {
    pub(super) fn new(topics: Vec<TopicFilter>, limit: usize, recorded: Filters) -> Self {
        Self { topics, limit, possible: recorded.clone(), recorded, ..Self::default() }
    }

    pub(super) fn is_in_sync(&self) -> bool {
        self.is_in_sync
    }

    pub(super) fn count(&self) -> usize {
        self.granted.len()
    }

    /// Whether the remote may send messages on this topic.
    pub(super) fn matches(&self, topic: &str) -> bool {
        self.granted.keys().any(|filter| matches(topic, filter))
    }

    /// While a SUBSCRIBE or UNSUBSCRIBE is unacknowledged, returns when the link last sent one,
    /// received an acknowledgement, or transferred data that the acknowledgement has to wait
    /// behind.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.asked_at.max(self.moved_at).filter(|_| !self.requests.is_empty())
    }

    pub(super) fn progress(&mut self, now: Instant, progress: Progress) {
        if self.asked_at.is_some_and(|at| progress.delays(at)) {
            self.moved_at = Some(now);
        }
    }

    fn is_covered(&self, filter: &str) -> bool {
        self.granted.keys().any(|wide| is_subset(filter, wide) && self.plan.filters.contains(wide))
    }

    /// Describes one filter that the remote refused to subscribe to. With `is_covered`, picks a
    /// filter whose messages still arrive through a broader subscription; without it, one whose
    /// messages are missed.
    fn denial(&self, is_covered: bool) -> Option<String> {
        // Search in reverse order to report a specific filter, which tells the user more than a
        // broad one such as `#`, which sorts first.
        let mut denials = self.denials.iter().rev();
        let (filter, how) = denials.find(|(filter, _)| self.is_covered(filter) == is_covered)?;
        Some(format!("{filter}: {how}"))
    }

    pub(super) fn limitations(&self) -> impl Iterator<Item = Reason> {
        let widened = match self.plan.is_widened {
            true => Some(format!("the limit is {}", self.limit)),
            false => self.denial(true).map(|denial| format!("the remote refuses {denial}")),
        };
        let downgraded = self.granted.iter().find(|(_, code)| **code == ReasonCode::GRANTED_QOS_0);
        let found = [
            (ReasonWord::SubscriptionsWidened, widened),
            (ReasonWord::SubscriptionDenied, self.denial(false).filter(|_| self.is_in_sync)),
            (ReasonWord::QosDowngraded, downgraded.map(|(filter, _)| filter.clone())),
        ];
        found.into_iter().filter_map(|(word, detail)| Some(Reason::with_detail(word, &detail?)))
    }

    pub(super) fn want(&mut self, as_of: Instant, demand: Option<Vec<TopicFilter>>) {
        let pinned = self.pinned.len();
        self.pinned.retain(|_, at| *at > as_of);
        self.is_outdated |= demand.is_some() || self.pinned.len() < pinned;
        self.demand = demand.or(self.demand.take());
    }

    /// Adds `filter` to the filters wanted from the remote, without waiting for it to appear in the
    /// replicated state. Returns true if the caller need not wait: a subscription at the remote
    /// covers the filter, or all subscription attempts have finished.
    pub(super) fn pin(&mut self, now: Instant, filter: TopicFilter) -> bool {
        let is_covered = self.is_covered(&filter);
        self.is_outdated |= self.pinned.insert(filter, now).is_none() && !is_covered;
        is_covered || (self.is_in_sync && !self.is_outdated)
    }

    fn catch_up(&mut self) {
        if let Some(demand) = self.demand.as_ref().filter(|_| self.is_outdated) {
            self.wanted = Some(demand.iter().chain(self.pinned.keys()).cloned().collect());
            (self.is_outdated, self.is_planned) = (false, false);
        }
    }

    pub(super) fn recorded(&mut self, filters: Filters) {
        (self.recorded, self.is_recording) = (filters, false);
    }

    /// Resets the state for a new connection. Returns whether the remote has lost subscriptions.
    pub(super) fn connected(&mut self, remote: &Remote) -> bool {
        // Subscribe to all filters again even if the remote reports Session Present, because its
        // session may be a stale copy, or left over from a failed connection attempt.
        self.granted.clear();
        self.catch_up();
        self.is_in_sync = false;
        !remote.session_present && !std::mem::take(&mut self.possible).is_empty()
    }

    /// Handles a lost connection. Returns whether a pending SUBSCRIBE may have caused the loss.
    pub(super) fn lost(&mut self, now: Instant, word: ReasonWord) -> bool {
        use ReasonWord as W;
        let first = std::mem::take(&mut self.requests).pop_first();
        let is_other = matches!(word, W::KeepAliveTimeout | W::ServerBusy | W::ClientIdConflict);
        // The link has closed the connection itself, because of a message.
        let is_own =
            matches!(word, W::NoQuorum | W::ClusterBusy | W::DeliveryTimeout | W::UnackedTooLong);
        let Some((_, Request::Subscribe(filters))) = first.filter(|_| !is_other && !is_own) else {
            return false;
        };
        self.denials.hung_up(now, word, filters);
        (self.is_planned, self.has_new_denial) = (false, true);
        true
    }

    pub(super) fn answered(
        &mut self,
        now: Instant,
        id: NonZeroU16,
        codes: &[ReasonCode],
        out: &mut Vec<Command>,
    ) {
        self.asked_at = Some(now);
        match self.requests.remove(&id) {
            Some(Request::Subscribe(filters)) => {
                let missing = std::iter::repeat(ReasonCode::UNSPECIFIED_ERROR);
                for (filter, code) in filters.into_iter().zip(codes.iter().copied().chain(missing))
                {
                    self.subscribed(now, filter, code, out);
                }
            }
            Some(Request::Unsubscribe(filters)) => {
                self.possible.retain(|filter| !filters.contains(filter));
                self.denials.accepted.retain(|filter| !filters.contains(filter));
            }
            None => {}
        }
    }

    fn subscribed(
        &mut self,
        now: Instant,
        filter: String,
        code: ReasonCode,
        out: &mut Vec<Command>,
    ) {
        if !code.is_failure() {
            self.denials.accepted.insert(filter.clone());
            self.granted.insert(filter, code);
            return;
        }
        if code == ReasonCode::QUOTA_EXCEEDED {
            // The remote's subscription quota is reached. Lower the link's filter limit to half of
            // the granted filters, so that new filters fit alongside those they replace.
            let limit = (self.granted.len() / 2).max(1);
            if limit < self.limit || !self.is_planned {
                (self.limit, self.is_planned) = (limit.min(self.limit), false);
                return;
            }
            if let Some(old) =
                self.granted.keys().find(|old| !self.plan.filters.contains(*old)).cloned()
            {
                self.granted.remove(&old);
                return self.ask(now, Request::Unsubscribe(vec![old]), out);
            }
        }
        self.denials.deny(now, filter, format!("reason code 0x{code:02X}"));
        (self.is_planned, self.has_new_denial) = (false, true);
    }

    /// Takes the next step in updating the subscriptions at the remote, once the previous step has
    /// completed. The steps are: store the new filters in the cluster, subscribe, unsubscribe, and
    /// store the final set of filters.
    pub(super) fn pump(&mut self, now: Instant, out: &mut Vec<Command>) {
        if self.is_in_sync || self.wanted.is_none() {
            self.catch_up();
        }
        if !self.requests.is_empty() || self.is_recording || !self.plan_again(now) {
            return;
        }
        self.is_in_sync = false;
        let missing = self.plan.filters.iter().filter(|it| !self.granted.contains_key(*it));
        let (known, new): (Vec<_>, Vec<_>) = missing.cloned().partition(|filter| {
            !self.denials.tries_singly() || self.denials.accepted.contains(filter)
        });
        // Try the configured `topics` filters first: they are few, and if one is granted it may
        // cover the remaining filters.
        let is_topic = |filter: &&String| self.topics.iter().any(|it| it.as_str() == *filter);
        let next = new.first().filter(|_| !self.denials.are_trials_paused());
        let trial = new.iter().find(is_topic).filter(|_| !self.denials.is_retrying()).or(next);
        let surplus = self.surplus();
        if !self.plan.filters.is_subset(&self.recorded) {
            self.record(&self.possible | &self.plan.filters, out);
        } else if !known.is_empty() || trial.is_some() {
            let filters = if known.is_empty() { Vec::from_iter(trial.cloned()) } else { known };
            for filters in filters.chunks(FILTERS_PER_PACKET).take(PACKETS_MAX) {
                self.possible.extend(filters.iter().cloned());
                self.ask(now, Request::Subscribe(filters.to_vec()), out);
            }
        } else if !new.is_empty() {
            // Filters are still to be tried one by one, but these attempts are paused. Do not
            // unsubscribe from anything until they resume.
            self.settle(out);
        } else if !surplus.is_empty() {
            for filters in surplus.chunks(FILTERS_PER_PACKET).take(PACKETS_MAX) {
                filters.iter().for_each(|filter| _ = self.granted.remove(filter));
                self.ask(now, Request::Unsubscribe(filters.to_vec()), out);
            }
        } else if self.recorded != self.possible && !self.is_outdated {
            // If the demand has changed again, the next round stores the set instead. SUBACKs wait
            // for that round, and would otherwise wait for one more Raft commit.
            self.record(self.possible.clone(), out);
        } else {
            self.denials.all_granted();
            self.settle(out);
        }
    }

    /// Recomputes the filters to subscribe to, if needed. Returns whether there is work to do.
    fn plan_again(&mut self, now: Instant) -> bool {
        let mut denials = std::mem::take(&mut self.denials);
        // Retry refused filters when they are due, except those that a broader granted filter
        // covers, because subscribing to both would duplicate messages.
        self.is_planned &= !denials.tick(now, |it| self.is_covered(it) && self.is_wanted(it));
        self.denials = denials;
        let Some(wanted) = &self.wanted else { return false };
        if std::mem::replace(&mut self.is_planned, true) {
            return !self.is_in_sync;
        }
        // If broader filters are in use because there were too many, return to exact ones only at
        // half the limit. Otherwise one subscriber coming and going could swap all filters each
        // time.
        let limit = if self.plan.is_widened { self.limit.div_ceil(2) } else { self.limit };
        self.plan = plan(wanted, &self.topics, limit, |filter| self.denials.contains(filter));
        true
    }

    fn is_wanted(&self, filter: &str) -> bool {
        self.wanted.iter().flatten().any(|one| is_subset(one, filter))
    }

    fn surplus(&self) -> Vec<String> {
        // Do not unsubscribe from a refused filter that is still wanted, because the refusal may be
        // temporary, and the remote session may still have an earlier subscription to it.
        let is_kept =
            |it: &str| self.denials.contains(it) && self.is_wanted(it) && !self.is_covered(it);
        self.possible.difference(&self.plan.filters).filter(|it| !is_kept(it)).cloned().collect()
    }

    fn settle(&mut self, out: &mut Vec<Command>) {
        self.is_in_sync = true;
        if std::mem::take(&mut self.has_new_denial)
            && let Some(denial) = self.denial(false)
        {
            out.push(Command::Warn(Reason::with_detail(ReasonWord::SubscriptionDenied, &denial)));
        }
    }

    fn record(&mut self, filters: Filters, out: &mut Vec<Command>) {
        self.is_recording = true;
        out.push(Command::Record(filters));
    }

    fn ask(&mut self, now: Instant, request: Request, out: &mut Vec<Command>) {
        let mut ids = (FIRST_ID..crate::control::SUBSCRIBE_ID.get()).filter_map(NonZeroU16::new);
        let Some(id) = ids.find(|id| !self.requests.contains_key(id)) else { return };
        out.push(match &request {
            Request::Subscribe(filters) => Command::Subscribe { id, filters: filters.clone() },
            Request::Unsubscribe(filters) => Command::Unsubscribe { id, filters: filters.clone() },
        });
        self.requests.insert(id, request);
        self.asked_at = Some(now);
    }
}
