//! Passes the workers what other parts of the node know about retained values and wills.

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_state::command::RetainedReply;
use spanmq_state::{Epoch, Millis, Reply, Stamp, portions};

use super::BrokerHandle;
use crate::ports::{Done, Outcomes, ProposeError, StoredWrite};
use crate::worker::ask;
use crate::worker::lane_of;
use crate::worker::mail::Mail;

impl BrokerHandle {
    /// Publishes the will of the connection `epoch`, whose node will not. `ended_ms` is when that
    /// connection ended, if it is known.
    pub fn publish_will(
        &self,
        will: Message,
        (epoch, ended_ms): (Epoch, Option<Millis>),
        done: Done<Outcomes>,
    ) {
        self.shared().worker(lane_of(&will.from)).send(Mail::Task(Box::new(move |worker| {
            worker.publish_lost_will((will, epoch, ended_ms), done);
        })));
    }

    /// See [`Regions::is_awaited`](crate::ports::Regions::is_awaited).
    #[must_use]
    pub fn awaits_regions(&self, client_id: &str) -> bool {
        self.shared().ports.link_out.regions().is_awaited(client_id)
    }

    /// Stores values that a link has fetched, without routing them. Each replaces the write with the stamp
    /// beside it, unless its topic has had another since. Returns how many there was no room for.
    ///
    /// # Errors
    /// They may not have been stored.
    pub async fn keep_fetched(
        &self,
        values: Vec<(Message, Option<Stamp>)>,
    ) -> Result<usize, ProposeError> {
        let (shared, mut refused) = (self.shared(), values.len());
        let commands = ask(shared.worker(0), move |worker| {
            Vec::from_iter(
                values.iter().filter_map(|(it, seen)| worker.cx.fetched_command(it, *seen)),
            )
        });
        for commands in portions(commands.await.ok_or(ProposeError::Stopping)?) {
            let replies = shared.ports.propose.propose(commands).await?;
            let is_settled = |it: &&Reply| {
                matches!(
                    it,
                    Reply::Retained(RetainedReply::Done { .. } | RetainedReply::Superseded)
                )
            };
            refused -= replies.iter().filter(is_settled).count();
        }
        Ok(refused)
    }

    /// Reports retained writes that this node has stored, and that a subscriber may lack. Returns when
    /// all workers have handled them.
    pub async fn retained_stored(&self, writes: Arc<[StoredWrite]>) {
        self.ask_all(move |worker| worker.homes.on_stored_writes(&mut worker.cx, &writes)).await;
    }
}
