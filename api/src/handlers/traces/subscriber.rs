//! Finds what a traced client subscribes to, so that all nodes record the messages that it waits for.

use spanmq_api_model::Subscription;
use spanmq_trace::SUBSCRIPTIONS_MAX;

use crate::question::clients::SubscriptionFilter;
use crate::question::{Question, gather};
use crate::shared::Shared;

/// Longer filters are left out, because they are replicated with the trace.
const FILTER_BYTES_MAX: usize = 1_024;

/// The first topic filters of the client's session, if it has one on a node that answers.
pub(super) async fn filters(shared: &Shared, client_id: Option<&str>) -> Vec<String> {
    let Some(client_id) = client_id else { return Vec::new() };
    let question = Question::Subscriptions(SubscriptionFilter {
        client_id: Some(client_id.to_owned()),
        limit: SUBSCRIPTIONS_MAX,
        ..SubscriptionFilter::default()
    });
    let (rows, _) = gather::<Vec<Subscription>>(&*shared.node, &question, None).await;
    let filters = rows.into_iter().flat_map(|(_, rows)| rows).map(|it| it.topic);
    filters.filter(|it| it.len() <= FILTER_BYTES_MAX).take(SUBSCRIPTIONS_MAX).collect()
}
