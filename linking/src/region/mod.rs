//! Lets devices change region (decision 81). Each node sends claims over one connection (`claims`),
//! and the source's runner sends logins over another (`logins`). `receiver` answers both.

mod claims;
mod connection;
pub(crate) mod logins;
mod receiver;
pub(crate) mod status;

pub(crate) use receiver::Receiver;

use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_link_protocol::config::LinkConfig;
use spanmq_queue::lane_of;
use spanmq_region::Partner;
use spanmq_state::Stamp;
use spanmq_state::region::{Departure, RegionClaim};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::Linking;
use crate::client::Login;
use crate::context::LinkContext;
use crate::region_state::Running;

/// The interval at which an idle task checks whether this node is the runner, and the link online.
const TICK: Duration = Duration::from_millis(250);
/// The pause after a failed connection.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Whether the other region knows a later connection than that of a will.
#[derive(Debug)]
pub enum WillAnswer {
    /// The link is a plain one for this client, so there is nothing to ask.
    NotNeeded,
    Unreachable,
    /// Yields once the answer is in the session directory. It fails if there will be none.
    Pending(oneshot::Receiver<()>),
}

/// Starts the task of a link with `region` settings, on the calling thread.
pub(crate) fn start(context: &Arc<LinkContext>) -> Option<JoinHandle<()>> {
    let LinkContext { link, common, .. } = &**context;
    if !link.region.is_set() || !link.is_cluster_link() {
        return None;
    }
    let (is_source, task) = (link.sends_logins(&common.local_cluster), Task::new(context.clone()));
    Some(actix::spawn(async move {
        let logins = async {
            if is_source {
                logins::run(&task.context).await;
            }
        };
        tokio::join!(claims::run(&task.context), logins);
    }))
}

/// Provides the link's shared state while it exists.
struct Task {
    context: Arc<LinkContext>,
    id: u64,
}

impl Task {
    fn new(context: Arc<LinkContext>) -> Self {
        let running = Box::new(Running::new(Instant::now()));
        let id = running.id;
        *context.state.region.running.lock() = Some(running);
        Self { context, id }
    }
}

impl Drop for Task {
    /// An aborted task is dropped only after its successor has started.
    fn drop(&mut self) {
        self.context.state.region.running.lock().take_if(|it| it.id == self.id);
    }
}

impl Linking {
    /// Sends the claim of a connection whose will is due to the remote of `link`.
    #[must_use]
    pub fn ask_about_will(&self, link: &str, claim: &RegionClaim) -> WillAnswer {
        let Some(state) = self.registry.get(link) else { return WillAnswer::Unreachable };
        let answer = state.region.with(|running| match running.partner {
            _ if running.partner.ignores(&claim.client_id) => WillAnswer::NotNeeded,
            Partner::Unreachable(_) => WillAnswer::Unreachable,
            _ => {
                let (sender, receiver) = oneshot::channel();
                running.claims.hold_will(Instant::now(), claim, sender);
                WillAnswer::Pending(receiver)
            }
        });
        state.region.has_claims.notify_one();
        answer.unwrap_or(WillAnswer::Unreachable)
    }

    /// Whether retained sync has read this value from the remote of `link`, so that its author is unknown.
    #[must_use]
    pub fn is_synced(link: &LinkConfig, value: &Stamp) -> bool {
        let author = Login::publisher_id(link);
        value.is_same_client(&Stamp::new(0, Some(&link.name), &author, &[]))
    }

    /// Whether the remote of `link` answers, or is known not to support regions.
    #[must_use]
    pub fn reaches_region(&self, link: &str) -> bool {
        let reaches =
            |it: &mut Running| matches!(it.partner, Partner::Answering(_) | Partner::Unsupported);
        self.registry.get(link).and_then(|state| state.region.with(reaches)) == Some(true)
    }

    /// Where a client has gone. Each node remembers that for the latest departures, also after the
    /// client's session has ended.
    #[must_use]
    pub fn departure(&self, client_id: &str) -> Option<Departure> {
        let (cluster, key) = (&self.common.ports.cluster, lane_of(client_id));
        let remembered = self.registry.all().into_iter().filter_map(|state| {
            state.region.with(|running| running.departures.get(&key).cloned()?)?
        });
        let stored = cluster.get(|state| {
            state.sessions().get(client_id).map(|_| state.sessions().departure(client_id).cloned())
        });
        stored.unwrap_or_else(|| remembered.max_by_key(|it| it.stamp))
    }
}
