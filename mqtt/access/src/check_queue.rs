//! A fair queue for password checks, for when requests arrive faster than the cores can hash. Pure.
//!
//! The longest-waiting request goes first, and waiting time adds up across attempts: a client that
//! times out and reconnects keeps its position. The result of a check is cached even if its client
//! has just disconnected. Every client is therefore served eventually, however short its timeout.
//!
//! Clients with recent wrong passwords form a separate class, which gets an eighth of the checks
//! while other classes are waiting. Operators have their own class, so that the management API
//! stays responsive.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Instant;

use crate::lru::Recent;
use crate::throttle::Throttle;

/// The kind of caller that requests a password check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requester {
    /// An MQTT client.
    Client,
    /// A caller of the management API, which throttles failed logins itself.
    Operator,
}

/// The priority classes of password checks, highest first. The classes take turns, and an empty one
/// passes its turn to the first non-empty one. When the queue is full, the newest request of the
/// lowest class is evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Operators,
    Clients,
    Suspects,
}

const CLASSES: [Class; 3] = [Class::Operators, Class::Clients, Class::Suspects];

/// The repeating order in which the priority classes get to run a password check.
const SCHEDULE: [Class; 8] = [
    Class::Clients,
    Class::Operators,
    Class::Clients,
    Class::Operators,
    Class::Clients,
    Class::Operators,
    Class::Clients,
    Class::Suspects,
];

/// Minimum number of disconnected clients whose queue position is remembered. Up to twice as many
/// are kept.
const ABSENT_HALF: usize = 50_000;

/// Maximum characters kept of a username, which is untrusted input.
const NAME_MAX: usize = 64;

/// A position in the queue: the start of the wait, and a sequence number that breaks ties.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    since: Instant,
    number: u64,
}

/// The username and address by which a client is recognized across login attempts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LoginIdentity {
    name: String,
    address: IpAddr,
}

impl LoginIdentity {
    pub fn new(name: &str, address: IpAddr) -> Self {
        Self { name: name.chars().take(NAME_MAX).collect(), address }
    }
}

/// The result of adding a request to the queue.
#[derive(Debug, PartialEq, Eq)]
pub enum EnqueueResult<J> {
    Queued(Ticket),
    /// The request is queued, and the returned job was evicted to make space.
    QueuedWithEviction(Ticket, J),
    /// The request is rejected: the queue is full, and no queued request has a lower priority.
    Full(J),
}

/// The fair queue of password checks.
#[derive(Debug)]
pub struct CheckQueue<J> {
    classes: [BTreeMap<Ticket, (LoginIdentity, J)>; 3],
    waiting_max: usize,
    /// For each client that disconnected before its password was checked, the time when it began to
    /// wait. It restores the client's position if the client returns.
    absent: Recent<u64, Instant>,
    hasher: RandomState,
    throttle: Throttle,
    /// The number of requests so far, used as the sequence number of tickets.
    requests: u64,
    served: usize,
}

impl<J> CheckQueue<J> {
    pub fn new(waiting_max: usize) -> Self {
        Self {
            classes: Default::default(),
            waiting_max,
            absent: Recent::new(ABSENT_HALF),
            hasher: RandomState::new(),
            throttle: Throttle::default(),
            requests: 0,
            served: 0,
        }
    }

    /// The number of queued requests.
    pub fn waiting(&self) -> usize {
        self.classes.iter().map(BTreeMap::len).sum()
    }

    /// Adds a request to the queue. A returning client gets its previous position.
    pub fn join(
        &mut self,
        now: Instant,
        requester: Requester,
        who: LoginIdentity,
        job: J,
    ) -> EnqueueResult<J> {
        let class = match requester {
            Requester::Operator => Class::Operators,
            Requester::Client if self.is_suspect(now, &who) => Class::Suspects,
            Requester::Client => Class::Clients,
        };
        let since = self.absent.remove(&self.hasher.hash_one(&who)).unwrap_or(now);
        self.requests += 1;
        let place = Ticket { since, number: self.requests };
        let mut evicted = None;
        if self.waiting() >= self.waiting_max {
            let last = CLASSES.into_iter().rev().find_map(|class| {
                let (place, _) = self.classes[class as usize].last_key_value()?;
                Some((class, *place))
            });
            let Some((last_class, last)) = last.filter(|last| (class, place) < *last) else {
                self.keep_place(&who, since);
                return EnqueueResult::Full(job);
            };
            evicted = self.take(last_class, last);
        }
        self.classes[class as usize].insert(place, (who, job));
        match evicted {
            Some(evicted) => EnqueueResult::QueuedWithEviction(place, evicted),
            None => EnqueueResult::Queued(place),
        }
    }

    /// Removes the request of a disconnected caller, unless its check has started. The position is
    /// remembered for the next attempt.
    pub fn leave(&mut self, place: Ticket) -> Option<J> {
        CLASSES.into_iter().find_map(|class| self.take(class, place))
    }

    /// Removes and returns the next request to check.
    pub fn next(&mut self, now: Instant) -> Option<(LoginIdentity, J)> {
        loop {
            let wanted = SCHEDULE[self.served % SCHEDULE.len()];
            let mut classes = [wanted].into_iter().chain(CLASSES);
            let class = classes.find(|class| !self.classes[*class as usize].is_empty())?;
            let (place, (who, job)) = self.classes[class as usize].pop_first()?;
            // Demote a client that has sent wrong passwords since this request was queued.
            if class == Class::Clients && self.is_suspect(now, &who) {
                self.classes[Class::Suspects as usize].insert(place, (who, job));
                continue;
            }
            self.served = self.served.wrapping_add(1);
            return Some((who, job));
        }
    }

    /// Records whether a client's password was correct. Clients with recent wrong passwords get a
    /// lower priority.
    pub fn checked(&mut self, now: Instant, who: &LoginIdentity, right: bool) {
        match right {
            true => self.throttle.succeeded(&who.name, who.address),
            false => self.throttle.failed(now, &who.name, who.address),
        }
    }

    fn is_suspect(&self, now: Instant, who: &LoginIdentity) -> bool {
        self.throttle.check(now, &who.name, who.address).is_err()
    }

    fn take(&mut self, class: Class, place: Ticket) -> Option<J> {
        let (who, job) = self.classes[class as usize].remove(&place)?;
        self.keep_place(&who, place.since);
        Some(job)
    }

    fn keep_place(&mut self, who: &LoginIdentity, since: Instant) {
        self.absent.insert(self.hasher.hash_one(who), since);
    }
}

#[cfg(test)]
mod tests;
