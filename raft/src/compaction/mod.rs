//! Keeps this node's Raft files small (decision 52): starts snapshots, purges the log, and has the
//! database of retained payloads shrunk. Every member does this for itself. `policy` decides.
//!
//! If the operator has set a number of entries, openraft also starts a snapshot after that many. It
//! purges nothing by itself.

mod policy;

use std::time::{Duration, Instant};

use crate::consensus::Consensus;
use crate::machine::SnapshotDir;
use crate::options::RaftOptions;
use policy::{EarlySnapshots, Usage};

/// Interval between checks while the log grows slowly.
const PERIOD: Duration = Duration::from_secs(1);
/// Interval between checks while a snapshot or a purge is under way.
const WORKING_PERIOD: Duration = Duration::from_millis(50);
/// The node is quiet once its log has reported no growth for this long.
const QUIET_AFTER: Duration = Duration::from_secs(5);
/// Maximum number of entries that stay in the log although the snapshot holds them.
const KEPT_ENTRIES_MAX: u64 = 1_000;

/// Task that compacts the files for as long as the node runs.
pub(crate) async fn compact(options: &RaftOptions, consensus: &Consensus, dir: &SnapshotDir) {
    let (log, mut grown_at) = (consensus.log(), Instant::now());
    let kept_entries = match options.snapshot_after {
        0 => KEPT_ENTRIES_MAX,
        count => (count / 10).min(KEPT_ENTRIES_MAX),
    };
    let (mut cleaned_for, mut early) = (None, EarlySnapshots::new(grown_at));
    loop {
        let usage = measure(consensus, dir, grown_at.elapsed() >= QUIET_AFTER).await;
        let wants_snapshot = early.admit(Instant::now(), consensus.replica().next_index(), &usage);
        let upto =
            purge_target(consensus, kept_entries, usage.kept()).filter(|_| usage.can_purge());
        // Ignore the errors, which mean that Raft has stopped. It skips what is already under way.
        if wants_snapshot {
            let _ = consensus.raft().trigger().snapshot().await;
        }
        if let Some(upto) = upto {
            let _ = consensus.raft().trigger().purge_log(upto).await;
        }
        let is_reported = consensus.metrics().snapshot >= log.snapshot();
        let is_working = wants_snapshot || upto.is_some() || !is_reported;
        consensus.space().set(is_working && usage.is_crowded());
        // An older snapshot is a fallback only while the log reaches back to it, and has no budget.
        let has_room = !usage.is_quiet && !usage.is_crowded();
        let needed_from = if has_room { log.purged() } else { log.snapshot() };
        if std::mem::replace(&mut cleaned_for, needed_from) != needed_from {
            remove_snapshots(dir, needed_from.map_or(0, |id| id.index)).await;
        }
        if usage.is_quiet {
            consensus.payloads().shrink(usage.payloads);
        }
        // The more space is left, the less often a fast writer has to be checked.
        tokio::time::sleep(Duration::from_millis((usage.spare() >> 23).clamp(2, 100))).await;
        let period = if is_working { WORKING_PERIOD } else { PERIOD };
        tokio::select! {
            biased;
            () = log.grown() => grown_at = Instant::now(),
            () = spanmq_supervisor::next_tick(period) => {}
        }
    }
}

async fn measure(consensus: &Consensus, dir: &SnapshotDir, is_quiet: bool) -> Usage {
    let (dir, payloads) = (dir.clone(), consensus.payloads().clone());
    let sizes = spanmq_host::spawn_blocking(move || (dir.room_for_next(), payloads.file_bytes()));
    let (free, payloads) = sizes.await.unwrap_or((u64::MAX, 0));
    let (log, replica) = (consensus.log(), consensus.replica());
    let (snapshot, first_fresh) =
        (log.snapshot_bytes(), log.snapshot().map_or(0, |id| id.index + 1));
    Usage {
        log: log.file_bytes(),
        fresh: log.bytes_between(first_fresh, replica.next_index()),
        fresh_entries: replica.next_index().saturating_sub(first_fresh),
        snapshot,
        live: policy::estimate(snapshot, replica.snapshot_weight(), replica.read().weight()),
        payloads,
        free,
        is_quiet,
    }
}

/// The index up to which the log must be purged now, if any.
fn purge_target(consensus: &Consensus, kept_entries: u64, kept_bytes: u64) -> Option<u64> {
    let (log, metrics) = (consensus.log(), consensus.metrics());
    let (end, purged) = (metrics.snapshot?.index + 1, metrics.purged);
    drop(metrics);
    let begin = purged.max(log.purged()).map_or(0, |id| id.index + 1);
    let mut first = begin.max(end.saturating_sub(kept_entries));
    if log.bytes_between(first, end) > kept_bytes {
        // Purge more than necessary, so that a small change of the limit causes no further purge.
        while first < end && log.bytes_between(first, end) > kept_bytes / 2 {
            first += (end - first).div_ceil(4);
        }
    }
    (first > begin).then(|| first - 1)
}

async fn remove_snapshots(dir: &SnapshotDir, before: u64) {
    let dir = dir.clone();
    if let Ok(Err(error)) = spanmq_host::spawn_blocking(move || dir.remove_before(before)).await {
        tracing::warn!(%error, "cannot delete old snapshots");
    }
}
