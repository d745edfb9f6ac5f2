//! `spanmq start`: starts the node's components in dependency order, and stops them on a signal.

use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use spanmq_api::{Api, ApiConfig};
use spanmq_auth::Access;
use spanmq_config::{ClusterName, Config, Inputs, Loaded};
use spanmq_raft::{Phase, RaftNode};
use spanmq_supervisor::Supervisor;
use tokio::signal::unix::{SignalKind, signal};

use crate::addresses::Announcer;
use crate::api_port::ApiPort;
use crate::disk;
use crate::file_links::FileLinks;
use crate::log::Log;
use crate::messaging::Messaging;
use crate::reload::{Reload, ReloadTargets};
use crate::running_settings::RunningSettings;
use crate::seed::{first_administrator, put_limits, restrictions, retrying, seed};
use crate::services::{STOP_LIMIT, Services, Sources};
use crate::settings::https;
use crate::validate::Checked;
use crate::{
    alarms, bootstrap, housekeeping, link_topics, preflight, revocation, sys_topics, systemd,
    unreachable, upgrade, watch,
};

/// Runs a node until it is asked to stop.
///
/// # Errors
/// The node could not start, or its cluster membership failed.
pub(crate) fn run(
    inputs: Inputs,
    checked: Checked,
    exit_with_stdin: bool,
    dashboard_dir: Option<PathBuf>,
) -> anyhow::Result<()> {
    let Checked { loaded: Loaded { config, warnings, effective }, access } = checked;
    // Activate the fail points in `FAILPOINTS`. Others are set through `/debug/fail-points`.
    #[cfg(feature = "testing")]
    let _fail_points = fail::FailScenario::setup();
    let (log, set_level) = Log::start(&config);
    let reload = Reload { inputs, settings: Arc::new(RunningSettings::new(effective)), set_level };
    preflight::build();
    if config.cluster.name.as_str() == ClusterName::DEFAULT {
        tracing::info!("{}", ClusterName::DEFAULT_ADVICE);
    }
    for warning in warnings {
        match warning.is_notice() {
            true => tracing::info!("configuration: {warning}"),
            false => tracing::warn!("configuration: {warning}"),
        }
    }
    // Report an invalid link token now, before waiting for a cluster.
    spanmq_cli::link_token::from_environment()?;
    preflight::memory();
    preflight::ports(&config)?;
    let data_dir = config.node.data_dir.clone();
    disk::private_dir(&data_dir).map_err(|error| preflight::advise(error, &data_dir))?;
    spanmq_segment::on_failed_sync(disk::exit_after_failed_sync);
    if let Some(interval) = config.sync_interval.finite() {
        spanmq_segment::sync_in_background(interval)?;
    }
    spanmq_host::set_memory_limit(watch::memory_limit(&config));
    let runtime = node_runtime()?;
    log.watch(runtime.handle());
    let stop = stop_requests(exit_with_stdin);
    let system = actix_rt::System::new();
    system.block_on(async {
        let mut stop = std::pin::pin!(stop);
        let starting = Node::start(config, access, reload, runtime.handle().clone(), dashboard_dir);
        let node = tokio::select! {
            node = starting => node.map_err(|error| preflight::advise(error, &data_dir))?,
            never = systemd::while_starting() => match never {},
            // Exit on a stop signal even now, as startup can wait for the cluster indefinitely.
            () = &mut stop => return Ok(()),
        };
        node.announce()?;
        systemd::feed_watchdog(node.raft.clone(), runtime.handle().clone());
        let expelled = tokio::select! {
            () = &mut stop => Ok(()),
            expelled = expelled(&node.raft) => expelled,
        };
        node.stop().await;
        expelled
    })?;
    runtime.shutdown_timeout(Duration::from_secs(1));
    Ok(())
}

/// The runtime for the node's wiring. Its threads for blocking work are limited, because a busy CPU
/// otherwise leads to a thread for each job when many homes change their role at once.
fn node_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let cores = spanmq_host::cores();
    spanmq_host::runtime("node", 2).max_blocking_threads(8 + 2 * cores).enable_all().build()
}

/// Completes when this node no longer belongs to its cluster, so its clients must connect
/// elsewhere.
///
/// # Errors
/// The membership failed for a reason other than removal from the cluster.
async fn expelled(raft: &RaftNode) -> anyhow::Result<()> {
    let mut phase = raft.phase();
    loop {
        match &*phase.borrow_and_update() {
            Phase::Removed => break,
            Phase::Failed(reason) => anyhow::bail!("{reason}"),
            Phase::Member | Phase::Waiting | Phase::Joining => {}
        }
        if phase.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
    tracing::warn!(
        "this node has left its cluster and stops; to join again, start it with an empty data folder"
    );
    Ok(())
}

/// Stores what the configuration adds to the cluster. That is retried while there is no quorum, so
/// it ends early if the membership fails.
async fn store_configuration(
    raft: &RaftNode,
    port: &Arc<ApiPort>,
    config: &Config,
) -> anyhow::Result<()> {
    let storing = async {
        seed(raft, config).await?;
        put_limits(raft, config).await;
        first_administrator(port, config).await
    };
    unless_expelled(raft, storing).await?;
    port.file_links.log_differences(&raft.state());
    Ok(())
}

/// Waits for changes of the replicated state, which never finish on a node that was removed.
async fn unless_expelled(
    raft: &RaftNode,
    storing: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    tokio::select! {
        stored = storing => stored,
        Err(error) = expelled(raft) => Err(error),
    }
}

/// The parts of a running node.
struct Node {
    config: Config,
    raft: RaftNode,
    announcer: Arc<Announcer>,
    services: Services,
    api: Api,
}

impl Node {
    async fn start(
        config: Config,
        access: Arc<Access>,
        reload: Reload,
        runtime: tokio::runtime::Handle,
        dashboard_dir: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        // Nothing may write to the data folder before this.
        upgrade::until_majority(&config).await?;
        spanmq_host::names().keep_in(config.node.data_dir.join("hosts"));
        let supervisor = Supervisor::new(runtime.clone());
        let clock = watch::resume_clock(&config);
        let raft = disk::start_raft(&config).await?;
        let messaging = Messaging::new(raft.clone(), runtime.clone());
        let https = https::certificate(&config)?;
        let (api, sockets) = bootstrap::until_member(&raft, &config, https.clone()).await?;
        unless_expelled(&raft, restrictions(&raft, &access, &config)).await?;
        // Edits apply before the links start, so that no message of a withdrawn topic is taken.
        let file_links = FileLinks::new(&config, reload.inputs.file.as_deref());
        unless_expelled(&raft, retrying(|| file_links.apply(&raft))).await?;
        unless_expelled(&raft, crate::self_signed::install(&raft, &config)).await?;
        // Return the memory that loading the state has freed. The allocator would reuse it for the
        // mostly empty buffers of the parts below, and it would stay resident.
        mimalloc::collect(true);
        watch::persist_clock(clock, &raft, &supervisor);
        let settings = reload.settings.clone();
        let sources = Sources { file_links, https: https.clone(), settings };
        let space = disk::space(&config);
        let services = Services::start(&config, messaging, access, space, sources).await?;
        let Services { port, peers, .. } = &services;
        let (port, homes, broker) = (port.clone(), &port.homes, port.broker.clone());
        let crls = revocation::watch(&broker, &config, &supervisor);
        crate::self_signed::follow(&raft, &broker, &supervisor);
        sys_topics::start(&raft, &broker, &supervisor);
        let announcer = Announcer::new(&config, &raft, &broker);
        reload.on_hangup(ReloadTargets::new(&port, peers.clone(), announcer.clone(), https));
        store_configuration(&raft, &port, &config).await?;
        port.backlogs.watch((&broker, &port.linking, peers), homes.space().clone(), &supervisor);
        alarms::watch(&port, peers.clone(), crls, &supervisor);
        unreachable::watch(&raft, homes, &supervisor);
        housekeeping::start(&raft, &broker, &port.access, &config, &supervisor);
        link_topics::publish(port.clone(), broker.clone(), &supervisor);
        let sockets = sockets.map_or_else(|| bootstrap::bind(&api), Ok)?;
        let api = spanmq_api::serve(ApiConfig { dashboard_dir, ..api }, sockets, port)?;
        Ok(Self { config, raft, announcer, services, api })
    }

    /// Reports the node's listen addresses: to the cluster, on standard output, and in
    /// `addresses.json` for scripts.
    fn announce(&self) -> anyhow::Result<()> {
        let addresses = self.announcer.ready(&self.api);
        let dir = self.config.node.data_dir.clone();
        spanmq_host::spawn_blocking(move || disk::keep_reserve(&dir));
        let status = self.raft.status();
        tracing::info!(
            node = %self.config.node.name.as_str(),
            cluster = %self.config.cluster.name.as_str(),
            version = env!("CARGO_PKG_VERSION"),
            commit = crate::COMMIT,
            members = status.members.len(),
            failures_tolerated = status.failures_tolerated,
            "ready"
        );
        let mut out = std::io::stdout().lock();
        for (name, address) in &addresses.mqtt {
            writeln!(out, "mqtt {name} {address}")?;
        }
        if let Some(api) = addresses.api {
            writeln!(out, "api http://{api}")?;
        }
        if let Some(api) = addresses.api_https {
            writeln!(out, "api https://{api}")?;
        }
        writeln!(out, "cluster {}", addresses.cluster)?;
        let (node, cluster) = (self.config.node.name.as_str(), self.config.cluster.name.as_str());
        systemd::ready(&format!("{node} serves as a member of {cluster}"));
        Ok(())
    }

    /// Moves the homes away, and stops links, sessions, listeners, HTTP and Raft, in this order.
    async fn stop(self) {
        tracing::info!("stopping");
        systemd::stopping();
        #[cfg(feature = "testing")]
        let _ = spanmq_host::spawn_blocking(|| fail::fail_point!("node::stop")).await;
        self.services.stop(self.api.stop()).await;
        self.services.port.broker.end_threads(STOP_LIMIT).await;
        tracing::info!("stopped");
    }
}

/// Completes on SIGTERM or SIGINT; a second signal exits the process immediately. With
/// `--exit-with-stdin` it also completes at the end of standard input, so that a node does not
/// outlive its parent process.
fn stop_requests(exit_with_stdin: bool) -> impl Future<Output = ()> {
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel::<()>();
    if exit_with_stdin {
        let sender = sender.clone();
        std::thread::spawn(move || {
            let mut rest = Vec::new();
            let _ = std::io::stdin().read_to_end(&mut rest);
            let _ = sender.send(());
        });
    }
    async move {
        let signals = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
        let (Ok(mut terminate), Ok(mut interrupt)) = signals else {
            tracing::warn!("signals cannot be caught; only SIGKILL ends this process");
            let _ = receiver.recv().await;
            return;
        };
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = receiver.recv() => {}
        }
        drop(sender);
        actix_rt::spawn(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            tracing::warn!("second signal: exiting immediately");
            crate::log::finish();
            std::process::exit(130);
        });
    }
}
