//! Carries the control messages between two SpanMQ clusters (decision 58). Nothing here waits for a
//! remote, and nothing is sent again.

pub(crate) mod channel;

use std::collections::VecDeque;

use parking_lot::Mutex;
use spanmq_link_protocol::control::TraceNews;
use tokio::sync::Notify;

/// News that waits for the task of the traces. Further news is dropped: a start is repeated, and a
/// trace counts the events that it misses.
const INBOX_MAX: usize = 256;

/// The news about traces that remotes have sent to this node.
#[derive(Default)]
pub(crate) struct Inbox {
    news: Mutex<VecDeque<(String, String, TraceNews)>>,
    pub(crate) wake: Notify,
}

impl Inbox {
    /// `remote` is a link's name or a site's client ID, and `id` that of the trace.
    pub(crate) fn push(&self, remote: &str, id: String, news: TraceNews) {
        let mut all = self.news.lock();
        if all.len() < INBOX_MAX {
            all.push_back((remote.to_owned(), id, news));
        }
        self.wake.notify_one();
    }

    pub(crate) fn take(&self) -> VecDeque<(String, String, TraceNews)> {
        std::mem::take(&mut self.news.lock())
    }
}
