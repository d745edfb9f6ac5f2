//! The task that writes one journal, on the thread that all journals of the node share.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use spanmq_clock::Instant;
use spanmq_host::{block_in_place, blocking};
use spanmq_supervisor::Critical;
use tokio::sync::oneshot;

use super::StoreHandle;
use super::disk_thread::DiskThread;
use super::index::Index;
use super::journal::Journal;
use super::journal::cleaning::PAUSE_WHILE_WATCHING;
use super::journal::loads::RETRY_PAUSE;
use super::queue::{Queue, Request};
use super::records::{StoreBatch, Stored};
use crate::mailbox::Recipient;

/// A round with more records or payload bytes takes long enough to be worth a thread of its own.
const QUICK_RECORDS_MAX: usize = 4_096;
const QUICK_BYTES_MAX: usize = 1 << 20;

/// Where a journal's task runs, where its requests come from, and where its answers go.
pub(crate) struct Writer<'a> {
    pub(crate) disk: &'a DiskThread,
    pub(crate) handle: &'a StoreHandle,
    pub(crate) workers: &'a [Recipient<Stored>],
}

impl Writer<'_> {
    pub(super) fn start(self, journal: Journal) -> StoreTask {
        let (queue, disk, workers) =
            (self.handle.0.clone(), self.disk.clone(), self.workers.to_vec());
        let (end, ended) = oneshot::channel();
        self.disk.runtime().spawn(Critical::of("the writer of the session journal", async move {
            drop(end.send(run(journal, &queue, &disk, &workers).await));
        }));
        StoreTask { queue: self.handle.0.clone(), ended }
    }
}

/// Owns a journal's task. When this is dropped, the task writes all pending requests and ends.
pub(crate) struct StoreTask {
    queue: Arc<Queue>,
    /// Gets the journal's index, which is slow to free and must not delay the other journals.
    ended: oneshot::Receiver<Index>,
}

impl StoreTask {
    /// Waits until all pending requests are written and the task has ended.
    pub(crate) async fn stop(mut self) {
        self.queue.send(Request::Stop(None));
        let index = (&mut self.ended).await;
        blocking(move || drop(index)).await;
    }
}

impl Drop for StoreTask {
    fn drop(&mut self) {
        self.queue.send(Request::Stop(None));
    }
}

async fn run(
    mut journal: Journal,
    queue: &Queue,
    disk: &DiskThread,
    workers: &[Recipient<Stored>],
) -> Index {
    let (mut requests, mut batches) = (Vec::new(), Vec::new());
    let (mut wake_after, mut stop) = (Some(PAUSE_WHILE_WATCHING), None);
    loop {
        if requests.is_empty() {
            queue.take(&mut requests, wake_after).await;
        }
        let _timing = disk.writes().start();
        if let Some(simulator) = spanmq_host::simulator() {
            journal.await_simulated_disk(simulator).await;
        }
        if requests.is_empty() && journal.is_failing() {
            block_in_place(|| journal.try_again());
        }
        let (mut loads, mut inspections) = (Vec::new(), Vec::new());
        for request in requests.drain(..round_len(&requests)) {
            match request {
                Request::Write(batch) => batches.push(batch),
                Request::Load(load) => loads.push(load),
                Request::Inspect(inspect) => inspections.push(inspect),
                Request::Stop(free) => stop = Some(free),
            }
        }
        disk.run(!journal.syncs() && is_small(&batches), || {
            write(&mut journal, &batches, queue, workers);
        });
        batches.clear();
        if !loads.is_empty() || !inspections.is_empty() || journal.has_deferred_loads() {
            // Read messages only after the writes, so that each read sees every record that was
            // submitted before it.
            block_in_place(|| {
                journal.retry_loads(Instant::now());
                loads.into_iter().for_each(|load| journal.begin_load(Instant::now(), load));
                inspections.into_iter().for_each(|inspect| inspect(&journal));
            });
            queue.flags.unreadable.store(journal.has_deferred_loads(), Ordering::Relaxed);
        }
        let retry_after = journal.has_deferred_loads().then_some(RETRY_PAUSE);
        wake_after = journal.clean_in_time().await.into_iter().chain(retry_after).min();
        queue.flags.failing.store(journal.is_failing(), Ordering::Relaxed);
        if stop.is_some() && requests.is_empty() {
            let handover = std::mem::take(&mut *queue.handover.lock());
            return block_in_place(|| {
                journal.write_handover(handover);
                journal.finish()
            });
        }
    }
}

/// How many requests the next round takes. A round writes before it loads, so it ends before the end of a
/// session that follows a load: the load may be for that session's last messages.
fn round_len(requests: &[Request]) -> usize {
    let ends_session =
        |it: &Request| matches!(it, Request::Write(batch) if batch.records.ends_a_session());
    let Some(load) = requests.iter().position(|it| matches!(it, Request::Load(_))) else {
        return requests.len();
    };
    requests[load..].iter().position(ends_session).map_or(requests.len(), |at| load + at)
}

fn is_small(batches: &[StoreBatch]) -> bool {
    let total = |of: fn(&StoreBatch) -> usize| batches.iter().map(of).sum::<usize>();
    total(|it| it.records.count()) <= QUICK_RECORDS_MAX
        && total(|it| it.records.payload_bytes()) <= QUICK_BYTES_MAX
}

fn write(
    journal: &mut Journal,
    batches: &[StoreBatch],
    queue: &Queue,
    workers: &[Recipient<Stored>],
) {
    #[cfg(feature = "testing")]
    fail::fail_point!("store::round");
    #[cfg(feature = "mutants")]
    answer_early(batches, workers);
    let written = journal.write(batches);
    queue.flags.failing.store(journal.is_failing(), Ordering::Relaxed);
    let end = journal.end();
    answer(batches, written, workers, |worker, stored| queue.home.answer(end, worker, stored));
}

/// A deliberate bug for mutation tests: acknowledges batches before they are written.
#[cfg(feature = "mutants")]
fn answer_early(batches: &[StoreBatch], workers: &[Recipient<Stored>]) {
    fail::fail_point!("mutant::ack-before-write", |_| {
        answer(batches, true, workers, |worker, stored| worker(stored));
        std::thread::sleep(std::time::Duration::from_millis(150));
    });
}

/// Acknowledges to each worker the last of its batches in this write.
fn answer(
    batches: &[StoreBatch],
    written: bool,
    workers: &[Recipient<Stored>],
    reply: impl Fn(&Recipient<Stored>, Stored),
) {
    for (index, worker) in workers.iter().enumerate() {
        let last = batches.iter().rfind(|batch| usize::from(batch.worker) == index);
        if let Some(StoreBatch { batch, .. }) = last {
            let its = batches.iter().filter(|batch| usize::from(batch.worker) == index);
            let unwritten =
                (!written).then(|| its.flat_map(|batch| batch.records.unwritten()).collect());
            reply(worker, Stored { batch: *batch, unwritten });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Records;
    use super::super::journal::loads::Load;
    use super::*;

    #[test]
    fn end_of_a_session_does_not_overtake_an_earlier_load() {
        let load = || Request::Load(Load { ids: Vec::new(), answer: Box::new(drop) });
        let write = |ended: &[&str]| {
            let mut records = Records::default();
            ended.iter().for_each(|it| records.forget((*it).into()));
            Request::Write(StoreBatch { worker: 0, batch: 1, records })
        };
        assert_eq!(round_len(&[write(&["a"]), load(), write(&[]), load()]), 4);
        assert_eq!(round_len(&[write(&[]), load(), write(&[]), write(&["a"]), load()]), 3);
    }
}
