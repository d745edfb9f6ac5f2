//! Loads queued messages for the workers. A load that meets a read error is repeated until it works,
//! because a worker drops every message that its answer lacks.

use std::collections::VecDeque;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_segment::SegmentError;
use spanmq_session::MessageId;

use super::super::Loaded;
use super::super::rebuild::load_body;
use super::Journal;

/// The pause after a read error.
pub(in crate::session_store) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A worker's request for messages.
pub(in crate::session_store) struct Load {
    pub(in crate::session_store) ids: Vec<MessageId>,
    pub(in crate::session_store) answer: Box<dyn FnOnce(Loaded) + Send>,
}

/// The loads that have met a read error. A session waits for its load before it requests another.
#[derive(Default)]
pub(super) struct DeferredLoads {
    /// Each has a reference to the listed bodies, so that they outlive a session that ends meanwhile.
    waiting: VecDeque<(Load, Vec<MessageId>)>,
    retry_at: Option<Instant>,
}

impl Journal {
    /// Answers a load, or defers it after a read error.
    pub(in crate::session_store) fn begin_load(&mut self, now: Instant, load: Load) {
        let error = match self.read_bodies(&load.ids) {
            Ok(loaded) => return (load.answer)(loaded),
            Err(error) => error,
        };
        if !self.has_deferred_loads() {
            let error = &error as &dyn std::error::Error;
            tracing::error!(error, "the session journal cannot be read; queued messages wait");
            self.deferred.retry_at = Some(now + RETRY_PAUSE);
        }
        let mut held = load.ids.clone();
        held.retain(|id| self.index.bodies.sequence_of(*id).is_some());
        held.iter().for_each(|id| self.index.bodies.need(*id));
        self.deferred.waiting.push_back((load, held));
    }

    pub(in crate::session_store) fn has_deferred_loads(&self) -> bool {
        !self.deferred.waiting.is_empty()
    }

    /// Repeats the deferred loads if the pause is over. It stops at the first that fails again, because
    /// a failing read can be slow, and moves that one to the end.
    pub(in crate::session_store) fn retry_loads(&mut self, now: Instant) {
        if self.deferred.retry_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        while let Some((load, held)) = self.deferred.waiting.pop_front() {
            let Ok(loaded) = self.read_bodies(&load.ids) else {
                self.deferred.waiting.push_back((load, held));
                self.deferred.retry_at = Some(now.max(Instant::now()) + RETRY_PAUSE);
                return;
            };
            held.into_iter().for_each(|id| self.index.bodies.release(id));
            (load.answer)(loaded);
        }
        tracing::info!("the session journal is readable again");
    }

    fn read_bodies(&self, ids: &[MessageId]) -> Result<Loaded, SegmentError> {
        let reader = self.log.reader();
        ids.iter().map(|id| Ok((*id, load_body(&reader, &self.index, *id)?))).collect()
    }

    #[cfg(test)]
    pub(super) fn load(&self, ids: &[MessageId]) -> Loaded {
        self.read_bodies(ids).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::{Arc, mpsc};

    use spanmq_session::Limits;

    use super::super::super::{HomeJournal, Rebuild, Records, StoreBatch};
    use super::super::tests::{Client, EmptyDirectory, message, open};
    use super::*;

    fn journal_with_a_message(dir: &Path) -> Journal {
        let (mut journal, mut client) = (open(dir).0, Client::new("c"));
        client.deliver(1);
        client.write(&mut journal);
        journal
    }

    /// Runs `work` while reads of the journal's file fail with an I/O error.
    fn while_unreadable<T>(dir: &Path, work: impl FnOnce() -> T) -> T {
        let file = dir.join("00000000000000000000.seg");
        let whole = std::fs::read(&file).unwrap();
        std::fs::write(&file, []).unwrap();
        let result = work();
        std::fs::write(&file, whole).unwrap();
        result
    }

    #[test]
    fn load_waits_for_the_end_of_a_read_error_even_if_its_session_ends() {
        let (dir, id, now) = (tempfile::tempdir().unwrap(), message(1).id, Instant::now());
        let (mut journal, (sender, answers)) =
            (journal_with_a_message(dir.path()), mpsc::channel());
        let answer = Box::new(move |loaded: Loaded| sender.send(loaded).unwrap());
        while_unreadable(dir.path(), || {
            journal.begin_load(now, Load { ids: vec![id], answer });
            journal.retry_loads(now + RETRY_PAUSE);
        });
        let mut records = Records::default();
        records.forget("c".into());
        assert!(journal.write(&[StoreBatch { worker: 0, batch: 2, records }]));
        journal.retry_loads(now + RETRY_PAUSE);
        assert!(journal.has_deferred_loads() && answers.try_recv().is_err());

        journal.retry_loads(Instant::now() + 2 * RETRY_PAUSE);
        assert!(answers.try_recv().unwrap()[0].1.is_some());
        assert!(!journal.has_deferred_loads() && journal.index.bodies.references() == 0);
    }

    #[test]
    fn recovery_fails_on_a_read_error_instead_of_dropping_messages() {
        let (dir, home) = (tempfile::tempdir().unwrap(), HomeJournal::default());
        drop(journal_with_a_message(dir.path()));
        home.give_files(HomeJournal::open_files(dir.path()).unwrap());
        let (log, mut found) = home.read_all().unwrap();
        let limits = Arc::new(Limits { spill_messages_max: 0, ..Limits::default() });
        let rebuild = || Rebuild::new(&log.reader(), &limits, &EmptyDirectory).finish(&mut found);
        assert!(while_unreadable(dir.path(), rebuild).is_err());
    }
}
