//! Keeps the subscriptions of the session at the remote equal to what is wanted.
//!
//! MQTT cannot list a session's subscriptions, so the cluster records each before it is made. Whichever
//! node runs the link next can then end those that nobody wants any more.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use spanmq_topic::{TopicFilter, is_subset};

use super::plan::{Plan, plan};
use super::{Command, Filters, Remote};
use crate::reason::{Reason, ReasonWord};

/// Hosted brokers limit this.
pub const FILTERS_PER_PACKET: usize = 8;
/// Packet ids from here on are for subscriptions, those below for messages.
pub(super) const FIRST_ID: u16 = 0xF000;
/// Refused filters are tried again after this long.
const DENIED_PAUSE: Duration = Duration::from_secs(10);
const QUOTA_EXCEEDED: u8 = 0x97;

#[derive(Debug)]
enum Request {
    Subscribe(Vec<String>),
    Unsubscribe(Vec<String>),
}

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    topics: Vec<TopicFilter>,
    limit: usize,
    /// Unknown at first, and nothing is unsubscribed until it is known.
    wanted: Option<Vec<TopicFilter>>,
    /// Waits until the session is in sync, so that constant change cannot starve the later steps.
    wanted_next: Option<Vec<TopicFilter>>,
    plan: Plan,
    is_planned: bool,
    is_in_sync: bool,
    recorded: Filters,
    is_recording: bool,
    /// What the session may have.
    possible: Filters,
    /// What it certainly has, with the QoS granted.
    granted: BTreeMap<String, u8>,
    denied: Filters,
    retry_at: Option<Instant>,
    requests: BTreeMap<NonZeroU16, Request>,
    asked_at: Option<Instant>,
    /// Connections in a row that ended before their requests were answered.
    cut_short: u32,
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

    /// Since when the remote owes an answer.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.asked_at.filter(|_| !self.requests.is_empty())
    }

    pub(super) fn shortcomings(&self) -> impl Iterator<Item = Reason> {
        let limit = format!("the limit is {}", self.limit);
        let widened = self
            .plan
            .is_widened
            .then(|| Reason::with_detail(ReasonWord::SubscriptionsWidened, &limit));
        let downgraded = self.granted.iter().find(|(_, qos)| **qos == 0);
        widened.into_iter().chain(
            downgraded.map(|(filter, _)| Reason::with_detail(ReasonWord::QosDowngraded, filter)),
        )
    }

    pub(super) fn want(&mut self, wanted: Vec<TopicFilter>) {
        self.wanted_next = Some(wanted);
    }

    fn catch_up(&mut self) {
        if self.wanted_next.is_some() {
            (self.wanted, self.is_planned) = (self.wanted_next.take(), false);
        }
    }

    pub(super) fn recorded(&mut self, filters: Filters) {
        (self.recorded, self.is_recording) = (filters, false);
    }

    /// Returns whether the remote has lost subscriptions.
    pub(super) fn connected(&mut self, remote: &Remote) -> bool {
        // Even a session that is present may be an older copy, or one made by a failed attempt.
        self.granted.clear();
        self.catch_up();
        self.is_in_sync = false;
        !remote.session_present && !std::mem::take(&mut self.possible).is_empty()
    }

    /// Some brokers refuse a subscription by hanging up.
    pub(super) fn lost(&mut self, now: Instant, out: &mut Vec<Command>) {
        let Some((_, Request::Subscribe(filters))) = std::mem::take(&mut self.requests).pop_first()
        else {
            return;
        };
        self.cut_short += 1;
        if self.cut_short > 2 {
            filters
                .into_iter()
                .for_each(|filter| self.deny(now, filter, "it closes the connection", out));
        }
    }

    pub(super) fn answered(
        &mut self,
        now: Instant,
        id: NonZeroU16,
        codes: &[u8],
        out: &mut Vec<Command>,
    ) {
        self.asked_at = Some(now);
        match self.requests.remove(&id) {
            Some(Request::Subscribe(filters)) => {
                for (filter, code) in
                    filters.into_iter().zip(codes.iter().copied().chain(std::iter::repeat(0x80)))
                {
                    self.subscribed(now, filter, code, out);
                }
            }
            Some(Request::Unsubscribe(filters)) => {
                self.possible.retain(|filter| !filters.contains(filter));
            }
            None => {}
        }
    }

    fn subscribed(&mut self, now: Instant, filter: String, code: u8, out: &mut Vec<Command>) {
        if code < 0x80 {
            self.granted.insert(filter, code);
            return;
        }
        if code == QUOTA_EXCEEDED {
            // Half, so that from now on new filters fit beside those that they replace.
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
        self.deny(now, filter, &format!("reason code 0x{code:02X}"), out);
    }

    fn deny(&mut self, now: Instant, filter: String, how: &str, out: &mut Vec<Command>) {
        out.push(Command::Warn(Reason::with_detail(
            ReasonWord::SubscriptionDenied,
            &format!("{filter}: {how}"),
        )));
        self.denied.insert(filter);
        self.retry_at.get_or_insert(now + DENIED_PAUSE);
        self.is_planned = false;
    }

    /// Takes the next step when the last one is answered: record, subscribe, unsubscribe, record.
    pub(super) fn pump(&mut self, now: Instant, out: &mut Vec<Command>) {
        if self.is_in_sync || self.wanted.is_none() {
            self.catch_up();
        }
        let Some(wanted) =
            self.wanted.as_ref().filter(|_| self.requests.is_empty() && !self.is_recording)
        else {
            return;
        };
        if self.retry_at.take_if(|at| now >= *at).is_some() {
            (self.denied, self.is_planned) = (Filters::new(), false);
        }
        if !std::mem::replace(&mut self.is_planned, true) {
            // One subscriber more or less at the limit must not swap all filters each time.
            let limit = if self.plan.is_widened { self.limit.div_ceil(2) } else { self.limit };
            self.plan = plan(wanted, &self.topics, limit, |filter| self.denied.contains(filter));
        } else if self.is_in_sync {
            return;
        }
        self.is_in_sync = false;
        let missing: Vec<_> = self
            .plan
            .filters
            .iter()
            .filter(|it| !self.granted.contains_key(*it))
            .cloned()
            .collect();
        // A refusal may be a passing one, of a subscription that the session still has.
        let is_kept =
            |it: &String| self.denied.contains(it) && wanted.iter().any(|one| is_subset(one, it));
        let surplus: Vec<_> = self
            .possible
            .difference(&self.plan.filters)
            .filter(|it| !is_kept(it))
            .cloned()
            .collect();
        if !self.plan.filters.is_subset(&self.recorded) {
            self.record(&self.possible | &self.plan.filters, out);
        } else if !missing.is_empty() {
            // One at a time shows which of them makes the remote hang up.
            let (each, packets) =
                if self.cut_short > 1 { (1, 1) } else { (FILTERS_PER_PACKET, 16) };
            for filters in missing.chunks(each).take(packets) {
                self.possible.extend(filters.iter().cloned());
                self.ask(now, Request::Subscribe(filters.to_vec()), out);
            }
        } else if !surplus.is_empty() {
            for filters in surplus.chunks(FILTERS_PER_PACKET).take(16) {
                filters.iter().for_each(|filter| _ = self.granted.remove(filter));
                self.ask(now, Request::Unsubscribe(filters.to_vec()), out);
            }
        } else if self.recorded != self.possible {
            self.record(self.possible.clone(), out);
        } else {
            self.is_in_sync = true;
            if self.denied.is_empty() {
                self.cut_short = 0;
            }
        }
    }

    fn record(&mut self, filters: Filters, out: &mut Vec<Command>) {
        self.is_recording = true;
        out.push(Command::Record(filters));
    }

    fn ask(&mut self, now: Instant, request: Request, out: &mut Vec<Command>) {
        let mut ids = (FIRST_ID..=u16::MAX).filter_map(NonZeroU16::new);
        let Some(id) = ids.find(|id| !self.requests.contains_key(id)) else { return };
        out.push(match &request {
            Request::Subscribe(filters) => Command::Subscribe { id, filters: filters.clone() },
            Request::Unsubscribe(filters) => Command::Unsubscribe { id, filters: filters.clone() },
        });
        self.requests.insert(id, request);
        self.asked_at = Some(now);
    }
}
