//! Runs the disk operations of a peer's spool on blocking threads, so that the queue keeps sending
//! and receiving answers meanwhile. Operations run in submission order, one batch at a time.

use spanmq_forward::Item;
use spanmq_segment::DiskSpace;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::task::JoinHandle;

use super::spool::PeerSpool;

/// A disk operation on a spool.
pub(super) enum Work {
    Append {
        stream: u64,
        items: Vec<Item>,
    },
    /// Discard all items up to this sequence number.
    Forget(u64),
    /// Discard the items with these ascending sequence numbers.
    Evict {
        stream: u64,
        sequences: Vec<u64>,
    },
    Read(Box<dyn FnOnce(&PeerSpool) + Send>),
}

/// The result of one append to the spool: its last sequence number, and whether it succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) upto: u64,
    pub(super) is_kept: bool,
}

/// A spool together with the lock that gives exclusive access to its files.
struct Held {
    spool: PeerSpool,
    space: DiskSpace,
    /// Whether the last append failed. Consecutive failures are logged only once.
    is_failing: bool,
    _lock: OwnedMutexGuard<()>,
}

pub(super) struct SpoolWork {
    /// `None` while a blocking thread is using the spool.
    held: Option<Box<Held>>,
    round: Option<JoinHandle<(Box<Held>, Vec<Written>)>>,
    waiting: Vec<Work>,
}

impl SpoolWork {
    /// `lock` is released only after the spool's files are closed, even if the queue panics.
    pub(super) fn new(spool: PeerSpool, space: DiskSpace, lock: OwnedMutexGuard<()>) -> Self {
        let held = Some(Box::new(Held { spool, space, is_failing: false, _lock: lock }));
        Self { held, round: None, waiting: Vec::new() }
    }

    /// Runs `read` after the earlier operations, and returns the way to its result.
    pub(super) fn read<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&PeerSpool) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        // Ignore a send error, which means that the peer's queue has stopped meanwhile.
        self.add(Work::Read(Box::new(move |spool| drop(sender.send(read(spool))))));
        result
    }

    pub(super) fn add(&mut self, work: Work) {
        self.waiting.push(work);
        self.begin();
    }

    fn begin(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        let Some(mut held) = self.held.take() else { return };
        let works = std::mem::take(&mut self.waiting);
        self.round = Some(spanmq_host::spawn_blocking(move || {
            let written = perform(works, |work| held.perform(work));
            (held, written)
        }));
    }

    /// Waits for the running batch of operations, and returns the results of its appends. Never
    /// completes if no batch is running.
    ///
    /// # Panics
    /// Propagates a panic of the batch. The queue then restarts from the data on disk.
    pub(super) async fn done(&mut self) -> Vec<Written> {
        let Some(round) = &mut self.round else { return std::future::pending().await };
        let (held, mut written) = match round.await {
            Ok(done) => done,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // Never return if the task was cancelled, which means that the node is shutting down.
            Err(_) => return std::future::pending().await,
        };
        (self.round, self.held) = (None, Some(held));
        if written.last().is_some_and(|last| !last.is_kept) {
            let waiting = std::mem::take(&mut self.waiting);
            written.extend(perform(waiting, |work| match work {
                Work::Append { .. } => Err(()),
                other => {
                    self.waiting.push(other);
                    Ok(())
                }
            }));
        }
        self.begin();
        written
    }
}

/// Performs the operations in order. After a failed append, later appends are skipped, because a
/// spool must hold a prefix of its queue without gaps.
fn perform<E>(works: Vec<Work>, mut one: impl FnMut(Work) -> Result<(), E>) -> Vec<Written> {
    let mut written: Vec<Written> = Vec::new();
    for work in works {
        let upto = match &work {
            Work::Append { items, .. } => items.last().map(|item| item.sequence),
            Work::Forget(_) | Work::Evict { .. } | Work::Read(_) => None,
        };
        let has_failed = written.last().is_some_and(|last| !last.is_kept);
        let is_kept = !(upto.is_some() && has_failed) && one(work).is_ok();
        written.extend(upto.map(|upto| Written { upto, is_kept }));
    }
    written
}

impl Held {
    fn perform(&mut self, work: Work) -> Result<(), ()> {
        match work {
            Work::Append { items, .. } if self.space.is_closed() => {
                self.space.count_refusals(items.len());
                Err(())
            }
            Work::Append { stream, items } => {
                let appended = self.spool.append(stream, &items);
                self.space.wrote(items.iter().map(|item| item.weight() as u64).sum());
                let was_failing = std::mem::replace(&mut self.is_failing, appended.is_err());
                appended.map_err(|error| {
                    if !was_failing {
                        let error = &error as &dyn std::error::Error;
                        tracing::error!(error, "the spool of a peer cannot be written");
                    }
                })
            }
            Work::Forget(upto) => {
                self.spool.forget(upto);
                Ok(())
            }
            Work::Read(read) => {
                read(&self.spool);
                Ok(())
            }
            Work::Evict { stream, sequences } => {
                self.spool.evict(stream, &sequences).map_err(|error| {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(error, "cannot compact a full spool");
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(sequence: u64) -> Work {
        let (message, groups) = (vec![1].into(), Vec::new());
        let item = Item {
            sequence,
            lane: 0,
            plain: true,
            groups,
            acknowledged: true,
            message,
            rest: None,
            is_fanned_out: false,
        };
        Work::Append { stream: 1, items: vec![item] }
    }

    #[test]
    fn appends_after_a_failed_append_are_skipped() {
        let mut done = 0;
        let works = vec![append(1), append(2), Work::Forget(1), append(3)];
        let written = perform(works, |_| {
            done += 1;
            if done == 2 { Err(()) } else { Ok(()) }
        });
        let kept: Vec<(u64, bool)> = written.iter().map(|of| (of.upto, of.is_kept)).collect();
        assert_eq!((kept, done), (vec![(1, true), (2, false), (3, false)], 3));
    }

    #[tokio::test]
    async fn spool_operations_run_in_order_in_the_background() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("2");
        let lock = std::sync::Arc::new(tokio::sync::Mutex::new(()));
        let spool = PeerSpool::open(dir.clone(), false).unwrap().spool;
        let mut work = SpoolWork::new(spool, DiskSpace::default(), lock.clone().lock_owned().await);
        (1..=3).for_each(|sequence| work.add(append(sequence)));
        work.add(Work::Forget(2));
        let mut kept = 0;
        while kept < 3 {
            let written = work.done().await;
            assert!(written.iter().all(|of| of.is_kept));
            kept = written.last().map_or(kept, |of| of.upto);
        }
        drop(work);
        // Wait for the lock before reopening the spool, because it is released only once the files
        // are closed.
        let _lock = lock.lock().await;
        let spool = PeerSpool::open(dir, false).unwrap().spool;
        assert_eq!(spool.sizes().last(), Some((3, 1)));
    }
}
