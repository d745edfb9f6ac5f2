//! Honesty: messages that are given up are counted, and `running` is true.

use std::ops::Range;

use crate::{Promise, Symptom, Violation};

/// How long a link may report `running` after its remote has begun to reset or refuse everything.
const RUNNING_LAG_US: u64 = 6_000_000;

/// Judges that `link` has reported `running` at `at_us`, given the `outages` of its remote.
#[must_use]
pub fn false_running(link: &str, at_us: u64, outages: &[Range<u64>]) -> Option<Violation> {
    let outage = outages.iter().find(|it| (it.start + RUNNING_LAG_US..it.end).contains(&at_us))?;
    let seconds = (at_us - outage.start) / 1_000_000;
    let text = format!("the link {link} is running, {seconds} s after its remote went down");
    Some(Violation::new(Promise::Honesty, at_us, text).symptom(Symptom::FalseRunning))
}

/// Reports it if more messages are missing at `receiver` than the nodes have `counted`. `missing_us` has
/// the time at which each was sent.
#[must_use]
pub fn uncounted(receiver: &str, missing_us: &[u64], counted: u64) -> Option<Violation> {
    let first_us = missing_us.first().filter(|_| missing_us.len() as u64 > counted)?;
    let text = format!(
        "{} messages for {receiver} are missing, but {counted} count as dropped or failed",
        missing_us.len()
    );
    Some(Violation::new(Promise::Honesty, *first_us, text).symptom(Symptom::UncountedLoss))
}
