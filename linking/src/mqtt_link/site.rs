//! Extra duties of a site's link to its hub: it reports the site's backlog, and stores the hub's
//! demand (its wanted filters) in the replicated state, so that every node knows it in an outage.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{Stream, stream};
use spanmq_clock::wall_ms;
use spanmq_link_protocol::hub::{Reporting, SiteBacklog, SiteDemand, SiteReport};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::topics::{site_of, site_report};

use crate::buffer::is_late;
use crate::context::LinkContext;
use crate::nodes::{self, Kind};
use crate::registry::LinkState;

const POLL_PERIOD: Duration = Duration::from_secs(2);
const ASK_LIMIT: Duration = Duration::from_millis(500);

/// The number, size and age of the messages in the link's buffer on this node. All are zero if the
/// buffer holds only recent messages.
pub(crate) fn backlog(state: &LinkState) -> SiteBacklog {
    let (stats, now_ms) = (state.buffer_stats().unwrap_or_default(), wall_ms());
    let backlog = |at_ms: u64| SiteBacklog {
        messages: stats.messages,
        bytes: stats.bytes,
        lag_ms: now_ms - at_ms,
    };
    stats.oldest_at_ms.filter(|at_ms| is_late(*at_ms, now_ms)).map(backlog).unwrap_or_default()
}

/// Yields the topic and payload of each report that tells the hub how many messages wait in this
/// site's buffers. Runs for one connection, and yields the first report immediately.
pub(super) fn reports(context: Arc<LinkContext>) -> impl Stream<Item = (String, Vec<u8>)> {
    stream::unfold((context, Reporting::default()), |(context, mut reporting)| async {
        let LinkContext { common, link, state, .. } = &*context;
        let topic = site_report(site_of(&link.clientid)?);
        loop {
            let others = nodes::ask_others(common, Kind::Backlog, &link.name, ASK_LIMIT).await;
            let backlog = others.into_iter().flatten().fold(backlog(state), SiteBacklog::plus);
            if reporting.is_due(Instant::now(), backlog) {
                let report =
                    nodes::json(&SiteReport { backlog, on_demand: link.sends_on_demand() });
                return Some(((topic, report), (context, reporting)));
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
    })
}

/// Loads the filters that the hub wants (its demand) from the replicated state, if their revision
/// differs from `known`. Returns the current revision.
pub(super) fn follow_demand(context: &LinkContext, known: Option<u64>) -> Option<u64> {
    let key = context.link.sends_on_demand().then(|| SiteDemand::key(&context.link))?;
    let stored = context.common.ports.cluster.get(|state| state.cluster().setting(&key).cloned());
    let revision = stored.as_ref().map(|setting| setting.revision);
    if revision != known {
        let demand = stored.and_then(|setting| SiteDemand::parse(&setting.value));
        *context.state.hub_demand.write() = demand.map(Arc::new);
    }
    revision
}

/// Stores the filters that the hub wants (its demand) in the replicated state. A malformed demand
/// clears the stored one, so that the site sends all messages. All nodes apply it before this
/// returns, because the hub's next message may be a request whose response it wants.
///
/// # Errors
/// There is no quorum. The hub resends its demand on the next connection.
pub(super) async fn store_demand(context: &LinkContext, payload: &[u8]) -> Result<(), Reason> {
    let text = std::str::from_utf8(payload).ok().filter(|text| SiteDemand::parse(text).is_some());
    let is_stored = context.common.put_setting(&SiteDemand::key(&context.link), text).await;
    if !is_stored {
        return Err(ReasonWord::NoQuorum.into());
    }
    apply_demand(&context.state, payload);
    let request = nodes::request(Kind::Demand, &context.link.name, [payload]);
    let tell = |node| context.common.ports.cluster.ask(node, request.clone(), ASK_LIMIT);
    join_all(nodes::others(&context.common).into_iter().map(tell)).await;
    Ok(())
}

/// Applies a demand that has just been stored, ahead of [`follow_demand`].
pub(crate) fn apply_demand(state: &LinkState, payload: &[u8]) {
    let demand = std::str::from_utf8(payload).ok().and_then(SiteDemand::parse);
    *state.hub_demand.write() = demand.map(Arc::new);
}

/// Makes one attempt to delete the stored filters that the hub wants. If that fails, a later link
/// with the same name uses the old filters until it connects.
pub(super) async fn forget_demand(context: Arc<LinkContext>) {
    context.common.put_setting(&SiteDemand::key(&context.link), None).await;
}
