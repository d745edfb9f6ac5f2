//! Lets `linking` pace the connections that links and bridges have opened to the broker.

use std::sync::Arc;

use spanmq_link_protocol::message::messages_in;
use spanmq_linking::ports::BoxFuture;
use spanmq_mqtt::ports::LinkPacer;

pub(super) struct Pacer(pub(super) spanmq_linking::Pacer);

impl LinkPacer for Pacer {
    fn next_portion(self: Arc<Self>, taken: usize) -> BoxFuture<usize> {
        Box::pin(async move { self.0.next_portion(taken).await })
    }

    fn messages_in(&self, payload: &[u8]) -> usize {
        messages_in(payload)
    }
}
