//! Who gets the next password check, when there are more than the cores can do. Pure.
//!
//! Whoever has waited longest is next, and waiting counts over several tries: a client that gives up
//! and comes back has its old place. So each one is served, whatever the patience of clients, as the
//! check that began for one that has left just now is remembered for its next try.
//!
//! Those who lately gave wrong passwords have a class of their own, which gets an eighth of the checks
//! while others wait. The class of operators exists so that the management API answers meanwhile.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Instant;

use crate::recent::Recent;
use crate::throttle::Throttle;

/// Who asks for a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asker {
    /// An MQTT client.
    Client,
    /// A caller of the management API, which slows down guessers itself.
    Operator,
}

/// In the order in which they are filled when one has nobody: who is last in the last one gives way
/// when there is no more room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Operators,
    Clients,
    Suspects,
}

const CLASSES: [Class; 3] = [Class::Operators, Class::Clients, Class::Suspects];

/// The weighted round robin over the classes.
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

/// Half of those whose place is kept at most while they are disconnected.
const ABSENT_HALF: usize = 50_000;

/// Names are untrusted input: what is kept of them is bounded.
const NAME_MAX: usize = 64;

/// Since when somebody waits, and a number that tells two of the same moment apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    since: Instant,
    number: u64,
}

/// Whose password it is: what somebody is known by when he comes back.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Who {
    name: String,
    address: IpAddr,
}

impl Who {
    pub fn new(name: &str, address: IpAddr) -> Self {
        Self { name: name.chars().take(NAME_MAX).collect(), address }
    }
}

/// What became of somebody who asks for a check.
#[derive(Debug, PartialEq, Eq)]
pub enum Joined<J> {
    Waits(Ticket),
    /// It waits, and another one has to go.
    InPlaceOf(Ticket, J),
    /// There is no room, and it has waited no longer than anybody else.
    Full(J),
}

/// The fair queue of password checks.
#[derive(Debug)]
pub struct CheckQueue<J> {
    classes: [BTreeMap<Ticket, (Who, J)>; 3],
    waiting_max: usize,
    /// Since when those have waited who left before their check.
    absent: Recent<u64, Instant>,
    hasher: RandomState,
    throttle: Throttle,
    /// How many came so far, and how many had their check.
    came: u64,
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
            came: 0,
            served: 0,
        }
    }

    /// How many wait.
    pub fn waiting(&self) -> usize {
        self.classes.iter().map(BTreeMap::len).sum()
    }

    /// Asks for a check.
    pub fn join(&mut self, now: Instant, asker: Asker, who: Who, job: J) -> Joined<J> {
        let class = match asker {
            Asker::Operator => Class::Operators,
            Asker::Client if self.is_suspect(now, &who) => Class::Suspects,
            Asker::Client => Class::Clients,
        };
        let since = self.absent.remove(&self.hasher.hash_one(&who)).unwrap_or(now);
        self.came += 1;
        let place = Ticket { since, number: self.came };
        let mut gone = None;
        if self.waiting() >= self.waiting_max {
            let last = CLASSES.into_iter().rev().find_map(|class| {
                let (place, _) = self.classes[class as usize].last_key_value()?;
                Some((class, *place))
            });
            let Some((last_class, last)) = last.filter(|last| (class, place) < *last) else {
                self.keep_place(&who, since);
                return Joined::Full(job);
            };
            gone = self.take(last_class, last);
        }
        self.classes[class as usize].insert(place, (who, job));
        match gone {
            Some(gone) => Joined::InPlaceOf(place, gone),
            None => Joined::Waits(place),
        }
    }

    /// Removes a caller that has gone, unless its check has begun. Its place is kept.
    pub fn leave(&mut self, place: Ticket) -> Option<J> {
        CLASSES.into_iter().find_map(|class| self.take(class, place))
    }

    /// The next check.
    pub fn next(&mut self, now: Instant) -> Option<(Who, J)> {
        loop {
            let wanted = SCHEDULE[self.served % SCHEDULE.len()];
            let mut classes = [wanted].into_iter().chain(CLASSES);
            let class = classes.find(|class| !self.classes[*class as usize].is_empty())?;
            let (place, (who, job)) = self.classes[class as usize].pop_first()?;
            // Wrong passwords may have come from there since.
            if class == Class::Clients && self.is_suspect(now, &who) {
                self.classes[Class::Suspects as usize].insert(place, (who, job));
                continue;
            }
            self.served = self.served.wrapping_add(1);
            return Some((who, job));
        }
    }

    /// What came of a client's check.
    pub fn checked(&mut self, now: Instant, who: &Who, right: bool) {
        match right {
            true => self.throttle.succeeded(&who.name, who.address),
            false => self.throttle.failed(now, &who.name, who.address),
        }
    }

    fn is_suspect(&self, now: Instant, who: &Who) -> bool {
        self.throttle.check(now, &who.name, who.address).is_err()
    }

    fn take(&mut self, class: Class, place: Ticket) -> Option<J> {
        let (who, job) = self.classes[class as usize].remove(&place)?;
        self.keep_place(&who, place.since);
        Some(job)
    }

    fn keep_place(&mut self, who: &Who, since: Instant) {
        self.absent.insert(self.hasher.hash_one(who), since);
    }
}

#[cfg(test)]
mod tests;
