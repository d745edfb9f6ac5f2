//! Streams of numbered messages between clients that follow MQTT's delivery rules through any node
//! failure. The messages that the subscribers receive show whether the broker kept its guarantees.

mod load;
mod publisher;
mod subscriber;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{bail, ensure};

pub use self::load::Load;
pub use self::publisher::Publisher;
use self::subscriber::Deliveries;
pub use self::subscriber::Subscriber;
use crate::client::Version;

/// Builds publishers that cover both MQTT versions and QoS 1 and 2. Each has one online and one
/// offline subscriber.
#[must_use]
pub fn clients(publishers: usize) -> (Vec<Publisher>, Vec<Subscriber>) {
    let mut all = (Vec::new(), Vec::new());
    for number in 0..publishers {
        let (version, topic) =
            ([Version::V5, Version::V311][number / 2 % 2], format!("n/{number:03}"));
        all.0.push(
            Publisher::new(version, 1 + (number % 2) as u8)
                .steady(&topic, Duration::from_millis(50)),
        );
        all.1.push(Subscriber::new(&format!("here-{number}"), version, &topic, 2));
        all.1.push(Subscriber::new(&format!("away-{number}"), version, &topic, 2).absent());
    }
    all
}

/// The messages that the broker acknowledged to the publishers, and those that the subscribers
/// received.
pub struct Outcome {
    /// Topic, QoS and number of messages of each publisher.
    sent: Vec<(String, u8, u64)>,
    received: Vec<Deliveries>,
}

/// Runs the clients until `faults` returns, then lets them finish.
///
/// # Errors
/// When `faults` fails, or a client is refused or times out.
pub fn run(
    load: &Load,
    publishers: Vec<Publisher>,
    subscribers: Vec<Subscriber>,
    faults: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Outcome> {
    thread::scope(|scope| {
        let receiving: Vec<_> =
            subscribers.into_iter().map(|one| scope.spawn(|| load.guard(one.run(load)))).collect();
        load.guard(load.wait_subscribed(receiving.len()))?;
        let sending: Vec<_> =
            publishers.into_iter().map(|one| scope.spawn(|| load.guard(one.run(load)))).collect();
        let faulted = load
            .guard(load.wait_connected(receiving.len() + sending.len()).and_then(|()| faults()));
        load.stop.store(true, Ordering::Relaxed);
        let sent: anyhow::Result<Vec<_>> =
            sending.into_iter().map(|one| joined(one.join())).collect();
        let totals = sent.iter().flatten().map(|(topic, _, total)| (topic.clone(), *total));
        load.totals.get_or_init(|| totals.collect::<BTreeMap<_, _>>());
        let received: anyhow::Result<_> =
            receiving.into_iter().map(|one| joined(one.join())).collect();
        load.ensure_ok().and(faulted)?;
        Ok(Outcome { sent: sent?, received: received? })
    })
}

/// Returns a joined thread's result, and resumes its panic in the calling thread.
///
/// # Errors
/// When the thread returned an error.
pub fn joined<T>(joined: thread::Result<anyhow::Result<T>>) -> anyhow::Result<T> {
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl Outcome {
    /// The total number of acknowledged messages.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.sent.iter().map(|(.., total)| total).sum()
    }

    /// Checks that no message is lost, first deliveries are in order, and QoS 2 messages arrive
    /// exactly once.
    ///
    /// # Errors
    /// On a violation. The error names each affected subscriber and topic.
    pub fn check(&self) -> anyhow::Result<()> {
        self.each(check_one)
    }

    /// Checks only that no message is lost, and ignores order and duplicates.
    ///
    /// # Errors
    /// When a message is lost. The error names each affected subscriber and topic.
    pub fn check_complete(&self) -> anyhow::Result<()> {
        self.each(|numbers, total, _| {
            check_one(&Vec::from_iter(BTreeSet::from_iter(numbers.iter().copied())), total, false)
        })
    }

    fn each(&self, check: fn(&[u64], u64, bool) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut violations = Vec::new();
        for got in &self.received {
            for (topic, qos, total) in self.sent.iter().filter(|(topic, ..)| got.wants(topic)) {
                let numbers = got.by_topic.get(topic).map_or(&[][..], Vec::as_slice);
                if let Err(error) = check(numbers, *total, *qos == 2 && got.qos == 2) {
                    violations.push(format!("{} from {topic}: {error}", got.name));
                }
            }
        }
        ensure!(violations.is_empty(), "{}", violations.join("\n"));
        Ok(())
    }
}

/// Checks that the first deliveries are exactly `0..total`, in order. Duplicates are allowed unless
/// `exactly_once` is set.
fn check_one(numbers: &[u64], total: u64, exactly_once: bool) -> anyhow::Result<()> {
    let mut next = 0;
    for (place, number) in numbers.iter().enumerate() {
        let around = &numbers[place.saturating_sub(5)..numbers.len().min(place + 5)];
        if *number == next {
            next += 1;
        } else if *number > next {
            let late = numbers.iter().skip(place).position(|later| *later == next);
            let problem = match late {
                Some(after) => format!("is {after} messages late"),
                None => "is lost".to_owned(),
            };
            bail!("message {next} {problem}, got {number}; around: {around:?}");
        } else if exactly_once {
            bail!("message {number} arrived twice, expected {next}; around: {around:?}");
        }
    }
    ensure!(next == total, "{next} of {total} acknowledged messages arrived");
    Ok(())
}

#[test]
fn checker_reports_lost_duplicated_and_reordered_messages() {
    assert!(check_one(&[0, 1, 2], 3, true).is_ok());
    assert!(check_one(&[0, 1, 0, 1, 2], 3, false).is_ok());
    assert!(check_one(&[0, 1, 1, 2], 3, true).is_err());
    assert!(check_one(&[0, 2, 1], 3, false).is_err());
    assert!(check_one(&[0, 1], 3, false).is_err());
}
