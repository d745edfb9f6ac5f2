//! One running link and its surroundings, as its tasks share them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_queue::{BUSY, Outcome};

use crate::client::Login;
use crate::incarnation::Incarnations;
use crate::log_limit::LogLimit;
use crate::ports::Ports;
use crate::registry::{LinkState, Registry};
use crate::store::Store;

/// What the actors of all links share.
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
    pub(crate) packet_bytes_max: usize,
    pub(crate) incarnations: Arc<Incarnations>,
}

pub(crate) struct LinkContext {
    pub(crate) common: Common,
    pub(crate) link: Arc<LinkConfig>,
    pub(crate) state: Arc<LinkState>,
}

impl LinkContext {
    pub(crate) fn is_runner(&self) -> bool {
        self.common.ports.cluster.runner() == Some(self.common.node_id)
    }

    pub(crate) fn login(&self) -> Login {
        Login::ordinary(&self.link, self.state.status.server(), self.common.packet_bytes_max)
    }

    /// Names an incident in the status and in the log.
    pub(crate) fn warn(&self, reason: Reason) {
        self.log(&reason);
        self.state.warnings.lock().add(reason);
    }

    pub(crate) fn log(&self, reason: &Reason) {
        self.common.log_limit.warn(&self.link.name, reason);
    }

    /// Publishes messages of the remote in this cluster, in order, and waits until they are held.
    ///
    /// # Errors
    /// Some were not taken, and have to come again.
    pub(crate) async fn deliver(&self, records: Vec<MessageRecord>) -> Result<(), Reason> {
        if records.is_empty() {
            return Ok(());
        }
        let (tell, told) = tokio::sync::oneshot::channel();
        let name = self.link.name.as_str();
        self.common.ports.publish.deliver(
            name.into(),
            spanmq_queue::lane_of(name),
            records,
            Box::new(|all| drop(tell.send(all))),
        );
        let counters = &self.state.status.inbound;
        for delivered in told.await.unwrap_or_else(|_| vec![Outcome::Refused(BUSY)]) {
            match delivered {
                Outcome::Held => counters.delivered.fetch_add(1, Ordering::Relaxed),
                Outcome::Refused(_) if delivered.is_final() => {
                    counters.rejected.fetch_add(1, Ordering::Relaxed)
                }
                Outcome::NoSubscribers => continue,
                Outcome::Refused(_) => {
                    return Err(Reason::with_detail(
                        ReasonWord::NoQuorum,
                        "or it is overloaded, or its disk is full",
                    ));
                }
            };
        }
        Ok(())
    }
}
