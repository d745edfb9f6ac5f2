//! Reports messages to the running samples of topics. Callers check [`spanmq_trace::top::is_on`]
//! first.

use spanmq_session::{Message, Outgoing};
use spanmq_trace::SITE_PREFIX;
use spanmq_trace::top::{Direction, Remote, sampler};

use super::source::Source;

/// The site that a client ID belongs to. Its further connections append `:…`.
fn site(client_id: &str) -> Option<Remote<&str>> {
    client_id.strip_prefix(SITE_PREFIX)?.split(':').next().map(Remote::Site)
}

/// Counts a message where it enters the cluster, and also for the link or site that has sent it.
#[cold]
pub(super) fn published(message: &Message, source: &Source) {
    let count = |flow| sampler().count(flow, &message.topic, message.payload.len());
    count((Direction::Published, None));
    let remote = match message.origin.link() {
        Some(link) => Some(Remote::Link(&**link)),
        None => source.publisher.and_then(|_| site(&message.from)),
    };
    if remote.is_some() {
        count((Direction::In, remote));
    }
}

/// Counts the messages that are about to be written to a client, if it is a site.
#[cold]
pub(super) fn outgoing(client_id: &str, outgoing: &[Outgoing]) {
    let Some(site) = site(client_id) else { return };
    for packet in outgoing {
        if let Outgoing::Publish(publish) = packet {
            let message = &publish.message;
            sampler().count((Direction::Out, Some(site)), &message.topic, message.payload.len());
        }
    }
}
