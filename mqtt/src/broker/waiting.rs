//! Lets an operator look at the messages that wait for a client.

use spanmq_session::QueuePart;

use super::BrokerHandle;
use crate::query::QueuePage;
use crate::worker::handlers::waiting;

/// A message that the journal's cleaning moves during one read is found by the next.
const READS_MAX: usize = 2;

impl BrokerHandle {
    /// Lists up to `limit` waiting messages with a sequence number above `after`, and leaves them in
    /// the session. `None` if the session is not on this node.
    pub async fn waiting(
        &self,
        client_id: &str,
        part: QueuePart,
        after: Option<u64>,
        limit: usize,
    ) -> Option<QueuePage> {
        let (home, client_id) = (self.home_of(client_id)?, client_id.into());
        let asked = home.ask_session(&client_id, move |worker, key| {
            worker.handle(key, |cx| waiting::list(cx, part, after, limit))?
        });
        let mut page = asked.await??;
        for _ in 0..READS_MAX {
            let stored = Vec::from_iter(page.entries.iter_mut().filter(|it| it.message.is_none()));
            if stored.is_empty() {
                break;
            }
            let ids = Vec::from_iter(stored.iter().map(|it| it.entry.message));
            let messages = home.store.peek(ids).await;
            stored.into_iter().zip(messages).for_each(|(entry, message)| entry.message = message);
        }
        Some(page)
    }
}
