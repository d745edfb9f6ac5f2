//! Runs closures on the workers for other threads, and returns their results.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::Worker;
use super::home::Home;
use super::mail::{Mail, SlotKey};
use super::partition::Partition;
use crate::mailbox::Mailbox;

/// Runs a closure on a worker and returns its result, or `None` if the worker has stopped.
pub(crate) async fn ask<R: Send + 'static>(
    mailbox: &Mailbox<Mail>,
    question: impl FnOnce(&mut Worker) -> R + Send + 'static,
) -> Option<R> {
    let (reply, answer) = oneshot::channel();
    mailbox.send(Mail::Task(Box::new(move |worker| {
        // Ignore a send error: the caller may have stopped waiting for the result.
        let _ = reply.send(question(worker));
    })));
    answer.await.ok()
}

impl Home {
    /// Runs a closure on the worker that has a client's session. `None` if the home has no such
    /// session, or if it has moved to another worker meanwhile, which the lock on the client ID prevents.
    pub(crate) async fn ask_session<R: Send + 'static>(
        &self,
        client_id: &Arc<str>,
        question: impl FnOnce(&mut Worker, SlotKey) -> R + Send + 'static,
    ) -> Option<R> {
        let (place, client_id) = (self.clients.place(client_id)?, client_id.clone());
        let question = move |worker: &mut Worker| {
            let key = worker.homes.get(place.key.home)?.key_of(&client_id)?;
            Some(question(worker, key))
        };
        ask(&self.shared.workers[usize::from(place.worker)], question).await?
    }

    /// Runs a closure on one worker's partition of the home. `None` if the home has ended.
    pub(crate) async fn ask_partition<R: Send + 'static>(
        &self,
        mailbox: &Mailbox<Mail>,
        question: impl FnOnce(&mut Partition) -> R + Send + 'static,
    ) -> Option<R> {
        let key = self.key;
        ask(mailbox, move |worker| worker.homes.get_mut(key).map(question)).await?
    }

    /// Runs a closure on each partition of the home in turn, and returns all their results.
    pub(crate) async fn collect<R: Send + 'static>(
        &self,
        question: impl Fn(&mut Partition) -> Vec<R> + Send + Clone + 'static,
    ) -> Vec<R> {
        let mut answers = Vec::new();
        for mailbox in &self.shared.workers {
            answers.extend(self.ask_partition(mailbox, question.clone()).await.unwrap_or_default());
        }
        answers
    }

    /// Runs a closure for each session of the home, and returns the results. The workers serve their
    /// clients between two pages of sessions.
    pub(crate) async fn visit<R: Send + 'static>(
        &self,
        visit: impl Fn(&mut Worker, SlotKey) -> Option<R> + Send + Clone + 'static,
    ) -> Vec<R> {
        let (home, mut answers) = (self.key, Vec::new());
        for mailbox in &self.shared.workers {
            for page in 0.. {
                let visit = visit.clone();
                let question = move |worker: &mut Worker| {
                    let keys = Vec::from_iter(
                        worker.homes.get(home)?.slots.page(page)?.map(|(key, _)| key),
                    );
                    Some(Vec::from_iter(keys.into_iter().filter_map(|key| visit(worker, key))))
                };
                let Some(Some(found)) = ask(mailbox, question).await else { break };
                answers.extend(found);
            }
        }
        answers
    }
}
