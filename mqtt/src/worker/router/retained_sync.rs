//! Takes the initial values of new sites, which are part of their retained sync (decision 49).

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_trace::{Cause, Kind};

use crate::ports::LinkIn;
use crate::worker::trace;

const INITIAL_PROPERTY: &str = "spanmq-initial";
/// Only sites can log in with a client ID that begins like this.
const SITE_PREFIX: &str = "spanmq-site:";

/// Whether a site has marked the message as a retained value that predates its link.
#[inline]
pub(crate) fn is_initial(message: &Message) -> bool {
    let user = &message.properties.user;
    !user.is_empty()
        && message.from.starts_with(SITE_PREFIX)
        && user.iter().any(|(name, _)| &**name == INITIAL_PROPERTY)
}

/// A site's initial value without its mark, if this cluster lacks it and so publishes it.
pub(crate) fn wanted(links: &dyn LinkIn, message: &Message) -> Option<Arc<Message>> {
    if !(message.retain && links.wants_initial(message)) {
        trace::message(message, Kind::NotSent, Some(Cause::InitialKnown));
        return None;
    }
    let mut message = message.clone();
    message.properties.user.retain(|(name, _)| &**name != INITIAL_PROPERTY);
    Some(Arc::new(message))
}
