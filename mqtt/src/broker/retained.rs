//! Passes the workers what other parts of the node know about retained values and wills.

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_state::{Epoch, Millis};

use super::BrokerHandle;
use crate::ports::{Done, Outcomes, StoredWrite};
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

    /// Reports retained writes that this node has stored, and that a subscriber may lack. Returns when
    /// all workers have handled them.
    pub async fn retained_stored(&self, writes: Arc<[StoredWrite]>) {
        self.ask_all(move |worker| worker.homes.on_stored_writes(&mut worker.cx, &writes)).await;
    }
}
