//! Starts and stops what a member runs besides Raft and the servers: messaging, links, and the port through
//! which the API reads them. A simulated node runs exactly these.

use std::sync::Arc;
use std::time::Duration;

use spanmq_api::AuditLog;
use spanmq_auth::Access;
use spanmq_config::Config;
use spanmq_linking::Linking;
use spanmq_mqtt::ServerCertificate;
use spanmq_raft::RaftNode;
use spanmq_segment::DiskSpace;
use spanmq_supervisor::Supervisor;
use spanmq_transport::PeerPort;
use tokio::runtime::Handle;

use crate::api_port::{ApiPort, QuorumLoss};
use crate::certificates::Certificates;
use crate::disk::Disk;
use crate::file_links::FileLinks;
use crate::homes::Homes;
use crate::link_tasks::{follow_links, follow_remotes, report_heartbeats};
use crate::messaging::{Messaging, Started};
use crate::query_kind::QueryKind;
use crate::running_settings::RunningSettings;
use crate::settings;
use crate::usage::UsageMeter;
use crate::wiring::links::durable::DurableHub;
use crate::wiring::links::owners::LinkOwners;
use crate::wiring::links::{self, LinkingPorts, LinkingSlot};
use crate::wiring::retained_writes;

/// How long shutdown waits for clients to be disconnected cleanly.
pub(crate) const STOP_LIMIT: Duration = Duration::from_secs(5);

/// What the API reports on besides the configuration.
#[derive(Default)]
pub(crate) struct Sources {
    pub(crate) file_links: Arc<FileLinks>,
    pub(crate) https: Option<Arc<ServerCertificate>>,
    pub(crate) settings: Arc<RunningSettings>,
}

#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) port: Arc<ApiPort>,
    pub(crate) peers: Arc<PeerPort>,
    link_owners: Arc<LinkOwners>,
}

impl Services {
    /// Waits until the node serves its homes.
    ///
    /// # Errors
    /// As [`Messaging::start`], or a thread or folder cannot be created.
    pub(crate) async fn start(
        config: &Config,
        messaging: Messaging,
        access: Arc<Access>,
        space: DiskSpace,
        Sources { file_links, https, settings }: Sources,
    ) -> anyhow::Result<Self> {
        let (raft, runtime) = (messaging.raft.clone(), messaging.runtime.clone());
        let (supervisor, slot) = (&Supervisor::new(runtime.clone()), LinkingSlot::default());
        let Started { homes, peers, links, isolation } =
            messaging.start(config, &access, space, slot.clone()).await?;
        let broker = homes.broker.clone();
        let linking = start_linking(config, &raft, &homes, runtime, supervisor)?;
        slot.get_or_init(|| linking.clone());
        let (aside, balance) = (homes.watch_aside(), config.session.balance);
        let link_owners =
            LinkOwners::start(&raft, &broker, linking.clone(), aside, balance, supervisor);
        follow_links(&raft, &linking, links, link_owners.clone(), config, supervisor);
        let parts = (raft.clone(), broker.clone(), linking.clone());
        let port = Arc::new(ApiPort {
            audit: Arc::new(AuditLog::open(&config.node.data_dir.join("audit"))?),
            name: config.node.name.as_str().into(),
            cluster: config.cluster.name.as_str().into(),
            file_links,
            quorum_loss: QuorumLoss::default(),
            isolation,
            history: Arc::default(),
            backlogs: Arc::default(),
            health_checks: Default::default(),
            local_logins: Default::default(),
            certificates: Certificates::watch(config, parts, https, supervisor),
            disk: Disk::watch(config, homes.space(), &raft, &broker, &linking, supervisor),
            usage: Arc::new(UsageMeter {
                raft: raft.clone(),
                broker: broker.clone(),
                linking: linking.clone(),
                space: homes.space().clone(),
                data_dir: config.node.data_dir.clone(),
            }),
            raft,
            linking,
            broker,
            homes,
            access,
            settings,
        });
        serve_questions(port.clone());
        Ok(Self { port, peers, link_owners })
    }

    /// Moves the homes away, and stops links, sessions, listeners, the `api` and Raft, in this order.
    pub(crate) async fn stop(&self, api: impl Future<Output = ()>) {
        let ApiPort { raft, homes, linking, audit, .. } = &*self.port;
        self.link_owners.leave().await;
        // The links still run, so that they can send what the moving clients have published.
        homes.leave(STOP_LIMIT).await;
        linking.stop().await;
        homes.stop(STOP_LIMIT).await;
        self.port.backlogs.log_last_losses(&self.port.broker, linking);
        api.await;
        let (linking, audit) = (linking.clone(), audit.clone());
        let _ = spanmq_host::spawn_blocking(move || {
            linking.close_buffers();
            audit.close();
        })
        .await;
        raft.shutdown().await;
    }
}

fn serve_questions(port: Arc<ApiPort>) {
    port.raft.clone().peers().on_query(QueryKind::ApiQuestion, move |_, body| {
        let port = port.clone();
        async move { Ok(spanmq_api::answer(&*port, &body).await.unwrap_or_default().into()) }
    });
}

fn start_linking(
    config: &Config,
    raft: &RaftNode,
    homes: &Arc<Homes>,
    runtime: Handle,
    supervisor: &Supervisor,
) -> anyhow::Result<Arc<Linking>> {
    let ports = Arc::new(LinkingPorts {
        broker: homes.broker.clone(),
        raft: raft.clone(),
        durable: DurableHub::start(raft, supervisor),
        node: config.node.name.as_str().into(),
    });
    let signature = links::policy::signature(raft);
    let settings = settings::linking(config, raft.id(), signature, homes.space().clone());
    let linking = Arc::new(Linking::start(&settings, ports.ports(), runtime)?);
    homes.copy_link_buffers(&linking);
    links::cluster_port::serve(raft, linking.clone());
    follow_remotes(raft, &linking, supervisor);
    retained_writes::follow_outdated(raft, &linking, supervisor);
    report_heartbeats(raft, &linking, config.links.actor_ttl, supervisor);
    Ok(linking)
}
