//! Waits for milestones of a run, by watching its history.

use std::collections::HashMap;
use std::thread;
use std::time::{Duration, Instant};

use super::arena::Arena;
use super::history::{Kind, Op};
use crate::harness::within;

/// Timeout for all workloads to subscribe, and for the first messages to cross the link.
const SUBSCRIBED_LIMIT: Duration = Duration::from_secs(30);
/// The queues count as drained after this long without a delivery.
const QUIET: Duration = Duration::from_millis(2_500);
const DRAIN_LIMIT: Duration = Duration::from_secs(120);
/// A backlog that does not move for this long is stuck. Links retry at least every 30 s.
const STALLED: Duration = Duration::from_secs(35);

/// Waits until all subscribers of the chaos run have received a SUBACK.
pub(super) fn subscribed(arena: &Arena, subscribers: usize) -> anyhow::Result<()> {
    let begun = Instant::now();
    loop {
        let history = arena.recorder.select(|event| event.op == Op::Subscribe);
        let mut names: Vec<&str> = history
            .iter()
            .filter(|e| e.kind == Kind::Ok)
            .filter(|e| !e.proc.starts_with("routes-"))
            .map(|e| e.proc.as_str())
            .collect();
        names.sort_unstable();
        names.dedup();
        if names.len() >= subscribers {
            return Ok(());
        }
        anyhow::ensure!(
            begun.elapsed() < SUBSCRIBED_LIMIT,
            "only {} of {subscribers} subscribers had a SUBACK within {SUBSCRIBED_LIMIT:?}",
            names.len()
        );
        thread::sleep(Duration::from_millis(50));
    }
}

/// Waits until messages have crossed the link in both directions, ignoring the first `skip` events
/// of the run's history. Only from then on is delivery over the link checked.
pub(super) fn crossed(
    arena: &Arena,
    skip: usize,
    links_run: impl Fn() -> bool,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    loop {
        let history = arena.recorder.history();
        let delivered = |to: &str, from: &str| {
            history.iter().skip(skip).any(|e| {
                e.op == Op::Deliver
                    && e.proc == to
                    && e.value["p"].as_str().is_some_and(|p| p.starts_with(from))
            })
        };
        if delivered("link-a-s0", "link-b-") && delivered("link-b-s0", "link-a-") && links_run() {
            return Ok(());
        }
        anyhow::ensure!(
            begun.elapsed() < SUBSCRIBED_LIMIT,
            "no messages crossed the link both ways within {SUBSCRIBED_LIMIT:?}"
        );
        thread::sleep(Duration::from_millis(100));
    }
}

/// Waits until every subscriber is connected, so that its queue is not taken for lost.
pub(super) fn reconnected(arena: &Arena) -> anyhow::Result<()> {
    within(STALLED, || {
        let events = arena
            .recorder
            .select(|it| matches!(it.op, Op::Connect | Op::Disconnect | Op::Subscribe));
        let last: HashMap<_, _> = events
            .iter()
            .filter(|it| it.op != Op::Subscribe)
            .map(|it| (&it.proc, it.kind))
            .collect();
        let away = events.iter().find(|it| it.op == Op::Subscribe && last[&it.proc] != Kind::Ok);
        away.map_or(Ok(()), |it| Err(anyhow::anyhow!("{} is not let in", it.proc)))
    })
}

/// Waits until no message has been delivered for `QUIET`, or `DRAIN_LIMIT` has passed.
pub(super) fn drained(arena: &Arena) {
    let begun = Instant::now();
    let (mut seen, mut quiet_since) = (0, Instant::now());
    while begun.elapsed() < DRAIN_LIMIT && quiet_since.elapsed() < QUIET {
        let (new, all) = arena.recorder.count(Kind::Recv, seen);
        seen = all;
        if new > 0 {
            quiet_since = Instant::now();
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Polls `probe` until it succeeds. Gives up when `progress` has not changed for `STALLED`, so that
/// a slow machine is not taken for a stuck cluster, or after `DRAIN_LIMIT`.
pub(super) fn while_progressing<T: PartialEq>(
    progress: impl Fn() -> T,
    mut probe: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (begun, mut moved, mut last) = (Instant::now(), Instant::now(), progress());
    loop {
        let result = probe();
        if result.is_ok() || moved.elapsed() > STALLED || begun.elapsed() > DRAIN_LIMIT {
            return result;
        }
        thread::sleep(Duration::from_millis(300));
        let now = progress();
        if now != last {
            (moved, last) = (Instant::now(), now);
        }
    }
}
