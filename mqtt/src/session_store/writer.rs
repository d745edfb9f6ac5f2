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
    let mut wake_after = Some(PAUSE_WHILE_WATCHING);
    loop {
        queue.take(&mut requests, wake_after).await;
        let _timing = disk.writes().start();
        if let Some(simulator) = spanmq_host::simulator() {
            journal.await_simulated_disk(simulator).await;
        }
        if requests.is_empty() && journal.is_failing() {
            block_in_place(|| journal.try_again());
        }
        let (mut loads, mut inspections, mut stop) = (Vec::new(), Vec::new(), None);
        for request in requests.drain(..) {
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
        if stop.is_some() {
            let handover = std::mem::take(&mut *queue.handover.lock());
            return block_in_place(|| {
                journal.write_handover(handover);
                journal.finish()
            });
        }
    }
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
