//! Unit tests of the password check queue, and a simulation of 10,000 clients in virtual time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::time::Duration;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn who(name: &str, last: u8) -> LoginIdentity {
    LoginIdentity::new(name, [10, 0, 0, last].into())
}

fn wait(
    queue: &mut CheckQueue<&'static str>,
    now: Instant,
    requester: Requester,
    name: &'static str,
) -> Ticket {
    match queue.join(now, requester, who(name, 1), name) {
        EnqueueResult::Queued(place) => place,
        other => panic!("{name}: {other:?}"),
    }
}

fn order(queue: &mut CheckQueue<&'static str>, now: Instant) -> Vec<&'static str> {
    std::iter::from_fn(|| queue.next(now).map(|(_, name)| name)).collect()
}

#[test]
fn reconnecting_client_keeps_its_place_in_the_password_check_queue() {
    let (mut queue, now) = (CheckQueue::new(10), Instant::now());
    let early = wait(&mut queue, now, Requester::Client, "early");
    wait(&mut queue, now + SECOND, Requester::Client, "late");
    assert_eq!(queue.leave(early), Some("early"));
    assert_eq!(queue.leave(early), None);
    assert_eq!(queue.waiting(), 1, "a removed request must not stay in the queue");
    wait(&mut queue, now + 2 * SECOND, Requester::Client, "early");
    assert_eq!(order(&mut queue, now), ["early", "late"]);
    // Once its password is checked, a client loses its place: a new login queues at the back.
    wait(&mut queue, now + 3 * SECOND, Requester::Client, "late");
    wait(&mut queue, now + 4 * SECOND, Requester::Client, "early");
    assert_eq!(order(&mut queue, now), ["late", "early"]);
}

#[test]
fn password_checks_alternate_between_operators_and_mqtt_clients() {
    let (mut queue, now) = (CheckQueue::new(100), Instant::now());
    for _ in 0..8 {
        wait(&mut queue, now, Requester::Client, "client");
    }
    for _ in 0..8 {
        wait(&mut queue, now, Requester::Operator, "operator");
    }
    let first: Vec<_> = order(&mut queue, now).into_iter().take(4).collect();
    assert_eq!(first, ["client", "operator", "client", "operator"]);
}

#[test]
fn client_with_wrong_passwords_is_delayed_but_not_starved() {
    let (mut queue, now) = (CheckQueue::new(100), Instant::now());
    // Queue the guessing client first, and only then record its nine wrong passwords.
    wait(&mut queue, now, Requester::Client, "guesser");
    (0..9).for_each(|_| queue.checked(now, &who("guesser", 1), false));
    for _ in 0..8 {
        wait(&mut queue, now, Requester::Client, "client");
    }
    let order = order(&mut queue, now);
    assert_eq!(order.iter().position(|name| *name == "guesser"), Some(7));
}

#[test]
fn full_queue_evicts_password_guessers_first_and_then_the_newest_request() {
    let (mut queue, now) = (CheckQueue::new(2), Instant::now());
    (0..9).for_each(|_| queue.checked(now, &who("guesser", 1), false));
    wait(&mut queue, now, Requester::Client, "guesser");
    wait(&mut queue, now, Requester::Client, "first");
    let mut join = |at, name| queue.join(at, Requester::Client, who(name, 1), name);
    assert!(matches!(join(now, "second"), EnqueueResult::QueuedWithEviction(_, "guesser")));
    assert!(matches!(join(now + SECOND, "third"), EnqueueResult::Full("third")));
    assert!(matches!(join(now + SECOND, "guesser"), EnqueueResult::Full("guesser")));
    assert!(matches!(queue.next(now), Some((_, "first"))));
    wait(&mut queue, now + 9 * SECOND, Requester::Client, "fourth");
    let third = queue.join(now + 9 * SECOND, Requester::Client, who("third", 1), "third");
    assert!(
        matches!(third, EnqueueResult::QueuedWithEviction(_, "fourth")),
        "the returning client has waited longer"
    );
}

/// A simulation event: a client connects or times out, or a password check finishes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Connects(usize),
    GivesUp(usize, Ticket),
    Checked(usize),
}

/// A simulated login storm. Clients time out after 8 s and retry a second later; two cores take 50
/// ms per check. The first `wrong` clients have a wrong password and retry immediately.
struct Storm {
    queue: CheckQueue<usize>,
    events: BinaryHeap<Reverse<(Instant, Event)>>,
    wrong: usize,
    /// For each client, the ID that the password check queue gave to its pending login attempt.
    tries: Vec<Option<Ticket>>,
    verified: HashSet<usize>,
    admitted: HashSet<usize>,
    checks: usize,
}

impl Storm {
    fn who(&self, client: usize) -> LoginIdentity {
        who(&client.to_string(), u8::from(client < self.wrong))
    }

    fn later(&mut self, at: Instant, event: Event) {
        self.events.push(Reverse((at, event)));
    }

    fn connects(&mut self, now: Instant, client: usize) {
        if self.verified.contains(&client) {
            self.admitted.insert(client);
            return;
        }
        let who = self.who(client);
        let (ticket, refused) = match self.queue.join(now, Requester::Client, who, client) {
            EnqueueResult::Queued(ticket) => (Some(ticket), None),
            EnqueueResult::QueuedWithEviction(ticket, refused) => (Some(ticket), Some(refused)),
            EnqueueResult::Full(refused) => (None, Some(refused)),
        };
        if let Some(refused) = refused {
            self.tries[refused] = None;
            self.later(now + SECOND, Event::Connects(refused));
        }
        if let Some(ticket) = ticket {
            self.tries[client] = Some(ticket);
            self.later(now + 8 * SECOND, Event::GivesUp(client, ticket));
        }
    }

    fn gives_up(&mut self, now: Instant, client: usize, ticket: Ticket) {
        if self.tries[client] == Some(ticket) {
            self.queue.leave(ticket);
            self.tries[client] = None;
            self.later(now + SECOND, Event::Connects(client));
        }
    }

    fn checked(&mut self, now: Instant, client: usize) {
        self.queue.checked(now, &self.who(client), client >= self.wrong);
        let waits = self.tries[client].take().is_some();
        if client < self.wrong {
            self.later(now, Event::Connects(client));
            return;
        }
        self.verified.insert(client);
        // Admit the client if it is still connected; if it timed out, its next attempt is admitted.
        if waits {
            self.admitted.insert(client);
        }
    }

    /// Returns the time until all clients with a correct password are admitted, and the number of
    /// checks.
    fn run(clients: usize, wrong: usize, waiting_max: usize) -> (Duration, usize) {
        let (start, all) = (Instant::now(), clients + wrong);
        let mut storm = Self {
            queue: CheckQueue::new(waiting_max),
            events: (0..all).map(|client| Reverse((start, Event::Connects(client)))).collect(),
            wrong,
            tries: vec![None; all],
            verified: HashSet::new(),
            admitted: HashSet::new(),
            checks: 0,
        };
        let mut free = 2;
        while let Some(Reverse((now, event))) = storm.events.pop() {
            match event {
                Event::Connects(client) => storm.connects(now, client),
                Event::GivesUp(client, ticket) => storm.gives_up(now, client, ticket),
                Event::Checked(client) => {
                    free += 1;
                    storm.checked(now, client);
                }
            }
            if storm.admitted.len() == clients {
                return (now - start, storm.checks);
            }
            while free > 0
                && let Some((_, client)) = storm.queue.next(now)
            {
                (free, storm.checks) = (free - 1, storm.checks + 1);
                storm.later(now + Duration::from_millis(50), Event::Checked(client));
            }
        }
        panic!("{} of {clients} clients were admitted", storm.admitted.len());
    }
}

#[test]
fn ten_thousand_clients_with_8_s_timeout_log_in_within_5_minutes() {
    let (took, checks) = Storm::run(10_000, 0, 10_000);
    // Hashing takes 250 s; the rest is idle time while timed-out clients wait to retry.
    assert!(took < 290 * SECOND, "{took:?}");
    assert_eq!(checks, 10_000, "no password is checked twice");
}

#[test]
fn all_clients_log_in_even_if_the_password_check_queue_is_small() {
    let (took, checks) = Storm::run(1_000, 0, 100);
    assert!(took < 30 * SECOND && checks == 1_000, "{took:?}, {checks} checks");
}

#[test]
fn wrong_password_flood_barely_delays_other_clients() {
    let (alone, _) = Storm::run(1_000, 0, 500);
    let (together, _) = Storm::run(1_000, 250, 500);
    assert!(together < alone.mul_f64(1.3), "{together:?} instead of {alone:?}");
}
