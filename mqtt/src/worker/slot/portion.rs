//! The share of a paced connection's input that may be read now (see `pacing`).

use std::sync::Arc;

use crate::ports::{BoxFuture, LinkPacer};

/// The current portion of a link's or bridge's connection.
#[derive(Default)]
pub(crate) struct Pacing {
    /// `None` until a PUBLISH has shown the connection's source.
    pub(crate) pacer: Option<Arc<dyn LinkPacer>>,
    pub(crate) portion: usize,
    /// Messages read in this portion. A PUBLISH with several messages may exceed the portion.
    pub(crate) taken: usize,
    /// Whether a PUBLISH waits for the next portion.
    pub(crate) is_waiting: bool,
}

impl Pacing {
    pub(crate) fn count_publish(&mut self) {
        self.taken += 1;
    }

    /// Counts the messages after the first in the payload of a cluster link's PUBLISH.
    pub(crate) fn count_bundle(&mut self, payload: &[u8]) {
        self.taken += self.pacer.as_ref().map_or(0, |it| it.messages_in(payload).saturating_sub(1));
    }

    /// Asks for the next portion, if a PUBLISH waits for it.
    pub(crate) fn next_portion(&mut self) -> Option<BoxFuture<usize>> {
        let pacer = self.pacer.clone().filter(|_| std::mem::take(&mut self.is_waiting))?;
        Some(pacer.next_portion(std::mem::take(&mut self.taken)))
    }
}
