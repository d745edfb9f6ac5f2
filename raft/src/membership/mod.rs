//! The leader's side of membership changes: admitting a node, changing a member's address,
//! promoting it to voter, and removing it.

mod address_change;
mod reconfigure;
mod withheld;

use std::sync::Arc;

use spanmq_membership::{Goal, JoinRequest};
use spanmq_port::RequestError;
use tokio::sync::{Mutex, MutexGuard};

use crate::blocking::fail_point;
use crate::consensus::Consensus;
use crate::leader::{Leadership, refused};
use crate::options::RaftOptions;
use crate::port::ClusterPort;
use crate::types::NodeId;
use withheld::WithheldRoutes;

pub use withheld::Withholding;

/// Changes the membership while this node leads, one change at a time.
pub(crate) struct Reconfigurer {
    options: Arc<RaftOptions>,
    consensus: Arc<Consensus>,
    port: Arc<ClusterPort>,
    leadership: Arc<Leadership>,
    /// Serialises membership changes.
    changing: Mutex<()>,
    withheld: WithheldRoutes,
}

impl Reconfigurer {
    pub(crate) fn new(
        options: &Arc<RaftOptions>,
        consensus: &Arc<Consensus>,
        port: &Arc<ClusterPort>,
        leadership: &Arc<Leadership>,
    ) -> Self {
        Self {
            options: options.clone(),
            consensus: consensus.clone(),
            port: port.clone(),
            leadership: leadership.clone(),
            changing: Mutex::new(()),
            withheld: WithheldRoutes::default(),
        }
    }

    /// Blocks membership changes until the guard is dropped. `None` if one is in progress.
    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, ()>> {
        self.changing.try_lock().ok()
    }

    /// Admits a node as a member. Idempotent.
    pub(crate) async fn admit(&self, request: JoinRequest) -> Result<(), RequestError> {
        let goal = Goal::Member { node: request.node, info: request.info.clone() };
        self.register(request, goal).await
    }

    /// Records a member's new address, unless the member has been removed.
    pub(crate) async fn change_address(&self, request: JoinRequest) -> Result<(), RequestError> {
        let goal = Goal::Moved { node: request.node, info: request.info.clone() };
        self.register(request, goal).await
    }

    async fn register(&self, request: JoinRequest, goal: Goal) -> Result<(), RequestError> {
        let (left, former_holder) =
            tokio::join!(self.check_vacated(&request), self.former_holder(&request));
        left.map_err(|refusal| refused(&refusal))?;
        let _one = self.changing.lock().await;
        self.leadership.read_index().await?;
        let mut members = self.consensus.members();
        if let Some(holder) = former_holder.and_then(|id| members.get_mut(&id)) {
            holder.addr.clear();
        }
        let admission =
            spanmq_membership::admit(&members, &request).map_err(|refusal| refused(&refusal))?;
        tracing::info!(node = request.node, name = %request.info.name, ?admission, "a node asks to be a member");
        if request.node != self.consensus.me() {
            self.withheld.await_release().await;
        }
        fail_point("join::asked").await;
        self.reconfigure(&goal).await?;
        fail_point("join::added").await;
        Ok(())
    }

    /// Removes `node` from the membership. Idempotent, so it can be retried after a lost response.
    pub(crate) async fn remove(&self, node: NodeId) -> Result<(), RequestError> {
        let _one = self.changing.lock().await;
        self.leadership.read_index().await?;
        tracing::info!(node, "removing a member");
        self.reconfigure(&Goal::Gone(node)).await?;
        Ok(())
    }

    /// Returns a permit to skip writing this node's routes to the replicated state. `None` if the
    /// cluster has other members, or if something has required the routes there since the node
    /// started.
    pub(crate) fn withhold_routes(&self) -> Option<Withholding> {
        self.withheld.permit(|| self.consensus.members().into_keys().eq([self.consensus.me()]))
    }

    /// Requires all routes to be in the replicated state from now on, even in a single-node
    /// cluster.
    pub(crate) fn need_routes(&self) {
        self.withheld.request();
    }

    /// Like [`Self::need_routes`], and waits until they are there.
    pub(crate) async fn await_routes(&self) {
        self.withheld.await_release().await;
    }
}
