//! Passes control messages to the actor that has a link's connection.

use futures_util::{Stream, stream};
use parking_lot::Mutex;
use spanmq_trace::RemoteState;
use tokio::sync::mpsc;

/// Control messages that wait for the connection. A further one is refused, and its sender tries again.
const WAITING_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Channel(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// Whether the remote reads control messages; `None` before the first connection.
    is_supported: Option<bool>,
    sender: Option<mpsc::Sender<Vec<u8>>>,
}

impl Channel {
    pub(crate) fn set_supported(&self, is_supported: bool) {
        self.0.lock().is_supported = Some(is_supported);
    }

    /// Returns the messages to send on a new connection. Drop the stream when that ends.
    pub(crate) fn open(&self) -> impl Stream<Item = Vec<u8>> + use<> {
        let (sender, mut receiver) = mpsc::channel(WAITING_MAX);
        self.0.lock().sender = Some(sender);
        stream::poll_fn(move |cx| receiver.poll_recv(cx))
    }

    pub(crate) fn send(&self, payload: Vec<u8>) -> Result<(), RemoteState> {
        match &*self.0.lock() {
            Inner { is_supported: Some(false), .. } => Err(RemoteState::Unsupported),
            Inner { is_supported: Some(true), sender: Some(sender) } => {
                sender.try_send(payload).map_err(|_| RemoteState::Unreachable)
            }
            _ => Err(RemoteState::Unreachable),
        }
    }
}
