//! Takes the initial values of new sites, which are part of their retained sync (decision 49).

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_state::Epoch;

use super::Worker;
use super::source::Source;
use super::ticket::Owner;
use crate::ports::Outcome;

const INITIAL_PROPERTY: &str = "spanmq-initial";
/// Only sites can log in with a client ID that begins like this.
const SITE_PREFIX: &str = "spanmq-site:";

/// Whether a site has marked the message as a retained value that predates its link.
#[inline]
pub(super) fn is_initial(message: &Message) -> bool {
    let user = &message.properties.user;
    !user.is_empty()
        && message.from.starts_with(SITE_PREFIX)
        && user.iter().any(|(name, _)| &**name == INITIAL_PROPERTY)
}

impl Worker {
    /// Publishes a site's initial value if this cluster lacks it, and otherwise only acknowledges it.
    #[cold]
    pub(super) fn publish_initial(
        &mut self,
        message: &Message,
        epoch: Epoch,
        source: &Source,
        owner: Option<Owner>,
    ) {
        if message.retain && self.cx.shared.ports.link_in.wants_initial(message) {
            let mut message = message.clone();
            message.properties.user.retain(|(name, _)| &**name != INITIAL_PROPERTY);
            return self.publish(&Arc::new(message), epoch, source, owner);
        }
        self.cx.shared.metrics.publishes_unmatched.inc();
        if let Some(owner) = owner {
            let ticket = self.cx.tickets.open(owner);
            self.release(ticket, Outcome::NoSubscribers);
        }
    }
}
