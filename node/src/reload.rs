//! Reloads the configuration on SIGHUP, and applies the settings that can change while clients are
//! connected (A7, decision 47). An invalid configuration changes nothing. Changed settings that
//! need a restart are logged.

use std::sync::Arc;

use anyhow::Context as _;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use spanmq_auth::Access;
use spanmq_config::{Config, Inputs, Loaded, load};
use spanmq_host::spawn_blocking;
use spanmq_linking::Linking;
use spanmq_mqtt::{BrokerHandle, PreparedReload, ServerCertificate};
use spanmq_raft::RaftNode;
use spanmq_supervisor::restarting;
use spanmq_transport::PeerPort;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;

use crate::addresses::Announcer;
use crate::api_port::ApiPort;
use crate::certificates::{Certificates, distrusting};
use crate::file_links::FileLinks;
use crate::log::SetLevel;
use crate::log::recent::QUOTES_FILE;
use crate::running_settings::RunningSettings;
use crate::seed::{bans, retrying, rule_sets, seed_keys};
use crate::{settings, validate};

/// The state needed to reload the configuration.
pub(crate) struct Reload {
    pub(crate) inputs: Inputs,
    pub(crate) settings: Arc<RunningSettings>,
    pub(crate) set_level: SetLevel,
}

/// The components to which a reload applies new settings.
pub(crate) struct ReloadTargets {
    raft: RaftNode,
    access: Arc<Access>,
    broker: BrokerHandle,
    linking: Arc<Linking>,
    peers: Arc<PeerPort>,
    announcer: Arc<Announcer>,
    file_links: Arc<FileLinks>,
    /// The task that applies the links of the last reload once there is a quorum.
    links_retry: Mutex<Option<JoinHandle<()>>>,
    certificates: Arc<Certificates>,
    /// The certificate of the API's HTTPS listener.
    https: Option<Arc<ServerCertificate>>,
}

impl ReloadTargets {
    pub(crate) fn new(
        node: &ApiPort,
        peers: Arc<PeerPort>,
        announcer: Arc<Announcer>,
        https: Option<Arc<ServerCertificate>>,
    ) -> Self {
        Self {
            raft: node.raft.clone(),
            access: node.access.clone(),
            broker: node.broker.clone(),
            linking: node.linking.clone(),
            file_links: node.file_links.clone(),
            links_retry: Mutex::default(),
            certificates: node.certificates.clone(),
            peers,
            announcer,
            https,
        }
    }

    fn chains(&self) -> Vec<Vec<CertificateDer<'static>>> {
        self.broker.certificates().map(|it| it.chain()).collect()
    }

    /// Applies the edits of the links. If the cluster cannot store them now, that goes on in the background.
    async fn reload_links(&self, config: &Config) {
        self.links_retry.lock().take().inspect(|task| task.abort());
        let (links, raft) = (self.file_links.clone(), self.raft.clone());
        links.reload(config);
        let is_applied = links.apply(&raft).await.is_ok();
        links.log_differences(&raft.state());
        if !is_applied {
            *self.links_retry.lock() = Some(actix_rt::spawn(async move {
                if let Err(error) = retrying(|| links.apply(&raft)).await {
                    let error = format!("{error:#}");
                    tracing::error!(error, "the links of the file were not reloaded");
                }
            }));
        }
    }

    /// Reads the certificates' new dates, and warns if sites will reject them.
    async fn check_certificates(&self, config: &Config, before: Vec<Vec<CertificateDer<'static>>>) {
        let (all, config, after) = (self.certificates.clone(), config.clone(), self.chains());
        let state = spanmq_state::State::clone(&self.raft.state());
        let checking = spawn_blocking(move || {
            all.reload(&config);
            distrusting(&state, &before, &after)
        });
        if let Ok(Some(sites)) = checking.await {
            tracing::warn!(
                sites,
                "invited sites do not trust the new certificate, and will fail to reconnect; go \
                 back to the old one until they have followed `spanmq link rotate --ca FILE`"
            );
        }
    }
}

impl Reload {
    /// Starts a task that reloads the configuration on each SIGHUP.
    pub(crate) fn on_hangup(self, targets: ReloadTargets) {
        let targets = Arc::new(targets);
        actix_rt::spawn(async move { restarting("reload", || self.run(&targets)).await });
    }

    async fn run(&self, targets: &Arc<ReloadTargets>) {
        let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
        let metrics = targets.broker.metrics();
        while hangup.recv().await.is_some() {
            let (inputs, shared) = (self.inputs.clone(), targets.clone());
            // Read the files on a blocking thread, because the disk may be slow.
            match spawn_blocking(move || begin(&inputs, &shared)).await {
                Ok(Some((loaded, broker))) => {
                    self.finish(&loaded, broker, targets).await;
                    metrics.reloads_applied.inc();
                }
                _ => metrics.reloads_refused.inc(),
            }
        }
    }

    async fn finish(&self, loaded: &Loaded, broker: PreparedReload, targets: &ReloadTargets) {
        let (config, bound) = (&loaded.config, targets.broker.bound());
        let bytes = |size: spanmq_config::ByteSize| usize::try_from(size.0).unwrap_or(usize::MAX);
        targets.linking.set_packet_bytes_max(bytes(config.mqtt.max_packet_size));
        targets.peers.set_fixed_bytes(config.limits.peer_spool.map(bytes));
        let before = targets.chains();
        broker.apply().await;
        targets.check_certificates(config, before).await;
        if targets.broker.bound() != bound {
            let announcer = targets.announcer.clone();
            // Ignore a panic of the task: it is already logged.
            let _ = spawn_blocking(move || announcer.update()).await;
        }
        tracing::info!("configuration reloaded");
        (self.set_level)(config);
        targets.reload_links(config).await;
        let keys = self.settings.reload(&loaded.effective);
        if !keys.is_empty() {
            let keys = keys.join(", ");
            tracing::warn!(keys, "these settings take effect only after a restart");
        }
        if let Err(error) = seed_keys(&targets.raft, config).await {
            let error = format!("{error:#}");
            tracing::error!(name: QUOTES_FILE, error = error.as_str(), "the API keys of the file were not reloaded");
        }
        if let Err(error) = rule_sets::seed(&targets.raft, config).await {
            let error = format!("{error:#}");
            tracing::error!(name: QUOTES_FILE, error = error.as_str(), "the rule sets of the file were not reloaded");
        }
        if let Err(error) = bans::seed(&targets.raft, config).await {
            let error = format!("{error:#}");
            tracing::error!(name: QUOTES_FILE, error = error.as_str(), "the bans of the file were not reloaded");
        }
    }
}

/// Performs the steps that can refuse a reload. If one does, logs why and returns `None`.
fn begin(inputs: &Inputs, targets: &ReloadTargets) -> Option<(Loaded, PreparedReload)> {
    let refuse = |error: String| {
        tracing::error!(name: QUOTES_FILE, error = error.as_str(), "nothing was reloaded; the previous settings stay in effect");
    };
    let loaded = load(inputs, spanmq_text::read).map_err(|found| {
        found.errors.iter().for_each(|it| refuse(format!("{}: {}", it.origin, it.problem)));
    });
    let loaded = loaded.ok()?;
    let broker = prepare(&loaded.config, targets).map_err(|error| refuse(format!("{error:#}")));
    Some((loaded, broker.ok()?))
}

fn prepare(config: &Config, targets: &ReloadTargets) -> anyhow::Result<PreparedReload> {
    if let Some((key, error)) = validate::other_errors(config).into_iter().next() {
        return Err(error.context(format!("`{key}`")));
    }
    rule_sets::check(config).context("`authorization.sources`")?;
    let broker = targets.broker.prepare_reload(settings::broker(config)?)?;
    // This must be the last step that can fail, because its success is the first change.
    let rules = targets.access.reload(config).context("the previous rules stay in effect")?;
    if let Some(rules) = rules {
        tracing::info!(rules, "rules and users reloaded; subscriptions they forbid are suspended");
        targets.broker.rights_changed();
    } else {
        tracing::info!("rules and users reloaded; no rule has changed");
    }
    targets.https.iter().for_each(|certificate| renew(certificate));
    Ok(broker)
}

fn renew(certificate: &ServerCertificate) {
    let file = certificate.file().display().to_string();
    match certificate.renew() {
        Ok(true) => tracing::info!(file, "certificate renewed"),
        Ok(false) => {}
        Err(error) => {
            let error = &error as &dyn std::error::Error;
            tracing::error!(
                file,
                error,
                "the certificate was not renewed; the previous one stays in use"
            );
        }
    }
}
