//! The context that the tasks of a running link share.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_queue::{BUSY, EXPIRED, NOT_RETAINED, Outcome};
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, NodeId, State};

use crate::client::Login;
use crate::incarnation::Incarnations;
use crate::log_limit::LogLimit;
use crate::ports::Ports;
use crate::registry::{LinkState, Registry};
use crate::store::Store;

/// Settings and services shared by the actors of all links.
#[derive(Clone)]
pub(crate) struct Common {
    pub(crate) local_cluster: Arc<str>,
    pub(crate) node: Arc<str>,
    pub(crate) data_dir: PathBuf,
    pub(crate) resync_interval: Option<Duration>,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) fsync: bool,
    pub(crate) log_limit: Arc<LogLimit>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) ports: Ports,
    pub(crate) store: Arc<Store>,
    pub(crate) node_id: u64,
    pub(crate) packet_bytes_max: Arc<AtomicUsize>,
    pub(crate) incarnations: Arc<Incarnations>,
}

impl Common {
    /// How far the cluster clock is ahead of the expiry clock, by which a buffer dates its messages.
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        self.ports.cluster.date_ms().cast_signed() - spanmq_clock::expiry_clock_ms().cast_signed()
    }

    /// Why this cluster has just failed to store something.
    pub(crate) fn why_not_stored(&self) -> ReasonWord {
        if self.ports.cluster.has_quorum() { ReasonWord::ClusterBusy } else { ReasonWord::NoQuorum }
    }

    /// Stores or removes a replicated setting, unless it already has that value. Returns false if
    /// there is no quorum.
    pub(crate) async fn put_setting(&self, key: &str, value: Option<&str>) -> bool {
        let is_set = |state: &State| state.cluster().setting(key).map(|it| &*it.value) == value;
        let put = ClusterCommand::PutSetting { key: key.into(), value: value.map(Arc::from) };
        self.ports.cluster.get(is_set)
            || self.ports.learnt.propose(vec![Command::Cluster(put)]).await.is_ok()
    }
}

pub(crate) struct LinkContext {
    pub(crate) common: Common,
    pub(crate) link: Arc<LinkConfig>,
    pub(crate) state: Arc<LinkState>,
    is_retired: RwLock<bool>,
}

impl LinkContext {
    pub(crate) fn new(
        common: &Common,
        link: &Arc<LinkConfig>,
        state: &Arc<LinkState>,
    ) -> Arc<Self> {
        let (common, link, state) = (common.clone(), link.clone(), state.clone());
        Arc::new(Self { common, link, state, is_retired: RwLock::new(false) })
    }

    /// Fences the actors of this context before they are replaced. They run on other threads, and
    /// may work a little longer than the reconciler takes to start their successors.
    pub(crate) fn retire(&self) {
        *self.is_retired.write() = true;
    }

    /// Runs a change to the link's shared state that must not follow [`Self::retire`].
    pub(crate) fn unless_retired<T>(&self, change: impl FnOnce() -> T) -> Option<T> {
        let is_retired = self.is_retired.read();
        (!*is_retired).then(change)
    }

    pub(crate) fn runner(&self) -> Option<NodeId> {
        self.common.ports.cluster.runner(&self.link)
    }

    pub(crate) fn is_runner(&self) -> bool {
        self.runner() == Some(self.common.node_id)
    }

    pub(crate) fn login(&self) -> Login {
        let packet_bytes_max = self.common.packet_bytes_max.load(Ordering::Relaxed);
        Login::ordinary(&self.link, self.state.status.server(), packet_bytes_max)
    }

    /// Adds a warning to the link's status and logs it.
    pub(crate) fn warn(&self, reason: Reason) {
        self.log(&reason);
        self.state.warnings.lock().add(reason);
    }

    pub(crate) fn log(&self, reason: &Reason) {
        self.common.log_limit.warn(&self.link.name, reason);
    }

    /// Publishes messages in this cluster, marked as received over this link.
    pub(crate) async fn publish(&self, records: Vec<MessageRecord>) -> Vec<Outcome> {
        let ((sender, receiver), name) = (tokio::sync::oneshot::channel(), self.link.name.as_str());
        let done = Box::new(|all| drop(sender.send(all)));
        self.common.ports.publish.deliver(name.into(), spanmq_queue::lane_of(name), records, done);
        receiver.await.unwrap_or_else(|_| vec![Outcome::Refused(BUSY)])
    }

    /// Publishes the remote's messages in this cluster, in order, and waits until they are
    /// accepted.
    ///
    /// # Errors
    /// Some messages were temporarily refused, so the remote has to resend them.
    pub(crate) async fn deliver(&self, records: Vec<MessageRecord>) -> Result<(), Reason> {
        if records.is_empty() {
            return Ok(());
        }
        let counters = &self.state.status.inbound;
        for delivered in self.publish(records).await {
            match delivered {
                Outcome::Held => counters.delivered.fetch_add(1, Ordering::Relaxed),
                Outcome::Refused(code) if delivered.is_final() => {
                    if ![EXPIRED, NOT_RETAINED].contains(&code) {
                        let detail =
                            format!("this cluster refused it with reason code {code:#04x}");
                        self.warn(Reason::with_detail(ReasonWord::InboundUnusable, &detail));
                    }
                    counters.rejected.fetch_add(1, Ordering::Relaxed)
                }
                Outcome::NoSubscribers => continue,
                Outcome::Refused(_) => return Err(self.common.why_not_stored().into()),
            };
        }
        Ok(())
    }
}
