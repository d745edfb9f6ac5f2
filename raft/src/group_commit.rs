//! Batches that wait for the leader's log share an entry, whoever proposed them.
//!
//! openraft syncs the log once per entry, and does nothing else meanwhile: one after the other, the
//! batches of three members would wait for three syncs. And each entry costs every member a sync and
//! a dozen thread switches, however small it is, so a second one starts only beside a slow one.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use spanmq_state::{Applied, Batch};
use tokio::{task::JoinSet, time::Instant};

use crate::blocking::sleep_until;
use crate::write_queue::{QueuedBatch, Reply};
use crate::{batcher::BatchLimits, codec, core::Core};

/// Entries under way: while the others store one, the next one is synced here.
const UNDER_WAY_MAX: usize = 2;

/// One entry, and who waits for how many of its replies.
struct CommitGroup {
    batch: Batch,
    waiting: Vec<(usize, Reply)>,
}

/// Makes entries of what waits, for as long as the node runs.
pub(crate) async fn write_entries(core: Arc<Core>) {
    // Free again when an earlier run has panicked; who waited for what that one held is told.
    let mut handed_over = core.write_queue.handed_over.lock().await;
    let (mut queue, mut under_way) = (VecDeque::new(), JoinSet::new());
    let mut started = Instant::now();
    loop {
        while let Ok(batch) = handed_over.try_recv() {
            queue.push_back(batch);
        }
        let due = pause(under_way.len(), &core.options.batch).map(|pause| started + pause);
        let now = Instant::now();
        if due.is_some_and(|due| due <= now)
            && let Some(CommitGroup { batch, waiting }) = next(&mut queue, &core.options.batch)
        {
            #[cfg(feature = "testing")]
            fail::fail_point!("raft::entries");
            started = now;
            if let Ok(written) = core.raft.client_write_ff(batch).await {
                // Whoever waits has given up by then, and openraft forgets an entry when a snapshot of the
                // next leader covers its place.
                let written = tokio::time::timeout(core.options.propose_timeout, written);
                under_way.spawn(async move {
                    match written.await {
                        Ok(Ok(Ok(written))) => share(written.data, waiting),
                        Ok(Ok(Err(error))) => refuse(&error.to_string(), waiting),
                        Ok(Err(_)) => {}
                        Err(_) => refuse("no majority has it yet", waiting),
                    }
                });
            }
            continue;
        }
        tokio::select! {
            Some(batch) = handed_over.recv() => queue.push_back(batch),
            Some(_) = under_way.join_next() => {}
            () = sleep_until(due.filter(|_| !queue.is_empty()).map(Instant::into_std)) => {}
        }
    }
}

/// How long after the last entry the next may start. None: not before one has ended.
fn pause(under_way: usize, limits: &BatchLimits) -> Option<Duration> {
    match under_way {
        0 => Some(Duration::ZERO),
        1..UNDER_WAY_MAX => Some(limits.gather),
        _ => None,
    }
}

/// The batch that waits for longest, with as many behind it as may share its entry. Those that nobody
/// waits for any more are left out: a leader without a majority would gather them without end.
fn next(queue: &mut VecDeque<QueuedBatch>, limits: &BatchLimits) -> Option<CommitGroup> {
    queue.retain(|waiting| !waiting.reply.is_closed());
    let QueuedBatch { mut batch, shares, reply } = queue.pop_front()?;
    let mut waiting = vec![(batch.commands.len(), reply)];
    let mut bytes = None;
    while let Some(next) = queue.front().filter(|next| shares && next.shares) {
        let so_far = bytes.unwrap_or_else(|| codec::encoded_bytes(&batch));
        let sum = so_far + codec::encoded_bytes(&next.batch);
        if batch.commands.len() + next.batch.commands.len() > limits.ops || sum > limits.bytes {
            break;
        }
        bytes = Some(sum);
        let Some(next) = queue.pop_front() else { break };
        waiting.push((next.batch.commands.len(), next.reply));
        Arc::make_mut(&mut batch.commands).extend(Arc::unwrap_or_clone(next.batch.commands));
    }
    Some(CommitGroup { batch, waiting })
}

/// Gives each its own replies. Whoever asked may have gone.
fn share(Applied { index, replies }: Applied, waiting: Vec<(usize, Reply)>) {
    let mut replies = replies.into_iter();
    for (count, reply) in waiting {
        let replies = replies.by_ref().take(count).collect();
        let _ = reply.send(Ok(Applied { index, replies }));
    }
}

/// We led when we asked: the entry may be in our log and yet be committed by another.
fn refuse(error: &str, waiting: Vec<(usize, Reply)>) {
    for (_, reply) in waiting {
        let _ = reply.send(Err(error.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use spanmq_state::{Command, command::ClusterCommand};

    use super::*;
    use crate::write_queue::Written;
    use tokio::sync::oneshot;

    /// How many commands of each of these batches come into which entry.
    fn entries(batches: &[(&str, usize, bool)]) -> Vec<Vec<usize>> {
        let (mut queue, written) = queue(batches);
        let counts = |entry: CommitGroup| {
            let counts: Vec<usize> = entry.waiting.into_iter().map(|(count, _)| count).collect();
            assert_eq!(entry.batch.commands.len(), counts.iter().sum::<usize>());
            counts
        };
        let all = std::iter::from_fn(|| next(&mut queue, &BatchLimits::default()).map(counts));
        let all = all.collect();
        drop(written);
        all
    }

    fn queue(batches: &[(&str, usize, bool)]) -> (VecDeque<QueuedBatch>, Vec<Written>) {
        let waits = |(value, count, shares): &(&str, usize, bool)| {
            let put = ClusterCommand::PutSetting { key: "k".into(), value: Some((*value).into()) };
            let batch = Batch::new(vec![Command::Cluster(put); *count]);
            let (reply, written) = oneshot::channel();
            (QueuedBatch { batch, shares: *shares, reply }, written)
        };
        batches.iter().map(waits).unzip()
    }

    #[test]
    fn what_waits_shares_an_entry_in_order_if_it_may() {
        let waiting = [("a", 1, true), ("b", 2, true), ("c", 3, false), ("d", 4, true)];
        assert_eq!(entries(&waiting), [vec![1, 2], vec![3], vec![4]]);
    }

    #[test]
    fn what_nobody_waits_for_any_more_is_left_out() {
        let (mut queue, mut written) = queue(&[("a", 1, false), ("b", 2, false), ("c", 3, false)]);
        written.remove(1);
        let mut next = || next(&mut queue, &BatchLimits::default());
        let commands = [next(), next(), next()].map(|entry| Some(entry?.batch.commands.len()));
        assert_eq!(commands, [Some(1), Some(3), None]);
    }

    #[test]
    fn an_entry_waits_only_while_another_is_under_way() {
        let limits = BatchLimits::default();
        let pauses = [0, 1, UNDER_WAY_MAX].map(|under_way| pause(under_way, &limits));
        assert_eq!(pauses, [Some(Duration::ZERO), Some(limits.gather), None]);
    }

    #[test]
    fn an_entry_has_a_limit() {
        assert_eq!(entries(&[("a", 4_000, true), ("b", 97, true)]), [[4_000], [97]]);
        let long = "x".repeat(BatchLimits::default().bytes / 2);
        let waiting = [(&*long, 1, true), (&*long, 1, true), ("c", 1, true)];
        assert_eq!(entries(&waiting), [vec![1], vec![1, 1]]);
    }

    #[test]
    fn each_gets_its_own_replies() {
        let (replies, mut answers): (Vec<_>, Vec<_>) = [1, 2]
            .map(|count| (count, oneshot::channel()))
            .map(|(n, (tx, rx))| ((n, tx), rx))
            .into_iter()
            .unzip();
        let all: Vec<_> = (7..10).map(|index| spanmq_state::Reply::Numbered { index }).collect();
        share(Applied { index: 5, replies: all.clone() }, replies);
        let mut next = || answers.remove(0).try_recv().unwrap().unwrap().replies;
        assert_eq!([next(), next()], [all[..1].to_vec(), all[1..].to_vec()]);
    }
}
