//! Reloads the configuration on SIGHUP, and applies the settings that can change while clients are
//! connected: access rules, users, anonymous access, API keys, listener certificates and the log
//! level (A7). An invalid configuration changes nothing. Changed settings that need a restart are
//! logged.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use spanmq_auth::Access;
use spanmq_config::{Config, Effective, Inputs, Loaded, load};
use spanmq_mqtt::config::{ClientCertificates, Transport};
use spanmq_mqtt::{BrokerHandle, ServerCertificate};
use spanmq_raft::RaftNode;
use spanmq_supervisor::restarting;
use tokio::signal::unix::{SignalKind, signal};

use crate::log::SetLevel;
use crate::seed::seed_keys;
use crate::settings;

/// Configuration keys that a reload applies, including all keys below them.
const RELOADABLE: &[&str] = &[
    "authentication",
    "authentication_settings",
    "authorization",
    "allow_anonymous",
    "api_key",
    LOG_LEVEL,
];
/// A key that needs a restart, although its parent key is reloadable.
const DENY_ACTION: &str = "authorization.deny_action";
const LOG_LEVEL: &str = "log.console.level";

/// The state needed to reload the configuration.
pub(crate) struct Reload {
    pub(crate) inputs: Inputs,
    /// The settings that the node was started with.
    pub(crate) effective: Vec<Effective>,
    pub(crate) client_cas: ClientCas,
    pub(crate) set_level: SetLevel,
}

/// The CA files with which listeners verify client certificates, and their content at startup.
#[derive(Clone)]
pub(crate) struct ClientCas(BTreeMap<PathBuf, Option<Vec<u8>>>);

impl ClientCas {
    pub(crate) fn of(config: &Config) -> Self {
        let listeners = settings::broker(config).map(|broker| broker.listeners).unwrap_or_default();
        Self::read(listeners.iter().filter_map(|listener| {
            let (Transport::Tls(tls) | Transport::Wss(tls, _)) = &listener.transport else {
                return None;
            };
            tls.files.authorities.clone().filter(|_| tls.clients != ClientCertificates::Ignored)
        }))
    }

    fn read(files: impl IntoIterator<Item = PathBuf>) -> Self {
        Self(files.into_iter().map(|file| (file.clone(), std::fs::read(file).ok())).collect())
    }

    fn changed(&self) -> impl Iterator<Item = &PathBuf> {
        self.0.iter().filter(|(file, old)| std::fs::read(file).ok() != **old).map(|(file, _)| file)
    }
}

/// The components to which a reload applies new settings.
#[derive(Clone)]
pub(crate) struct ReloadTargets {
    raft: RaftNode,
    access: Arc<Access>,
    broker: BrokerHandle,
    /// The certificate of the API's HTTPS listener.
    https: Option<Arc<ServerCertificate>>,
}

impl ReloadTargets {
    pub(crate) fn new(
        raft: &RaftNode,
        access: &Arc<Access>,
        broker: &BrokerHandle,
        https: Option<Arc<ServerCertificate>>,
    ) -> Self {
        Self { raft: raft.clone(), access: access.clone(), broker: broker.clone(), https }
    }
}

impl Reload {
    /// Starts a task that reloads the configuration on each SIGHUP.
    pub(crate) fn on_hangup(self, targets: ReloadTargets) {
        actix_rt::spawn(async move { restarting("reload", || self.run(&targets)).await });
    }

    async fn run(&self, targets: &ReloadTargets) {
        let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
        while hangup.recv().await.is_some() {
            let (inputs, raft) = (self.inputs.clone(), targets.raft.clone());
            let (targets, client_cas) = (targets.clone(), self.client_cas.clone());
            // Read the files on a blocking thread, because the disk may be slow.
            let read = tokio::task::spawn_blocking(move || {
                for file in client_cas.changed() {
                    let file = file.display().to_string();
                    tracing::warn!(file, "changed client CAs take effect only after a restart");
                }
                apply(&inputs, &targets)
            })
            .await;
            if let Ok(Some(loaded)) = read {
                (self.set_level)(&loaded.config);
                let keys = changed(&self.effective, &loaded.effective);
                if !keys.is_empty() {
                    let keys = keys.join(", ");
                    tracing::warn!(keys, "these settings take effect only after a restart");
                }
                if let Err(error) = seed_keys(&raft, &loaded.config).await {
                    let error = format!("{error:#}");
                    tracing::error!(error, "the API keys of the file were not reloaded");
                }
            }
        }
    }
}

/// Reads the configuration and applies it. Returns `None` if the configuration or its access rules
/// are invalid.
fn apply(inputs: &Inputs, targets: &ReloadTargets) -> Option<Loaded> {
    let loaded = match load(inputs, spanmq_text::read) {
        Ok(loaded) => loaded,
        Err(errors) => {
            for error in &errors.errors {
                let (place, error) = (error.origin.to_string(), error.problem.to_string());
                tracing::error!(
                    place,
                    error,
                    "nothing was reloaded; the previous settings stay in effect"
                );
            }
            return None;
        }
    };
    match targets.access.reload(&loaded.config) {
        Ok(rules) => {
            tracing::info!(rules, "rules and users reloaded; subscriptions they forbid now end");
            targets.broker.rights_changed();
        }
        Err(error) => {
            let error = format!("{error:#}");
            tracing::error!(
                error,
                "the rules were not reloaded; the previous rules stay in effect"
            );
            return None;
        }
    }
    for certificate in targets.broker.certificates().chain(&targets.https) {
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
    Some(loaded)
}

/// Returns the keys whose value has changed but that take effect only after a restart.
fn changed(before: &[Effective], now: &[Effective]) -> Vec<String> {
    let by_key = |values: &[Effective]| -> BTreeMap<String, serde_json::Value> {
        values.iter().map(|one| (one.key.to_string(), one.value.clone())).collect()
    };
    let (before, now) = (by_key(before), by_key(now));
    let keys = before.keys().chain(now.keys().filter(|key| !before.contains_key(*key)));
    let is_reloadable = |key: &str| {
        key != DENY_ACTION
            && RELOADABLE.iter().any(|start| {
                key.strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            })
    };
    let differs = |key: &&String| before.get(*key) != now.get(*key) && !is_reloadable(key);
    keys.filter(differs).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effective(text: &str) -> Vec<Effective> {
        let inputs = Inputs { file: Some("spanmq.conf".into()), ..Inputs::default() };
        load(&inputs, |_| Ok(text.to_owned())).unwrap().effective
    }

    #[test]
    fn changed_authorization_deny_action_is_reported_as_needing_a_restart() {
        let now = effective("authorization { deny_action = disconnect, no_match = allow }");
        assert_eq!(changed(&effective(""), &now), [DENY_ACTION]);
    }

    #[test]
    fn changed_client_ca_file_is_detected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let cas = ClientCas::read([file.path().to_owned()]);
        assert_eq!(cas.changed().count(), 0);
        std::fs::write(&file, "another CA").unwrap();
        assert_eq!(cas.changed().collect::<Vec<_>>(), [file.path()]);
    }

    #[test]
    fn changed_settings_that_need_a_restart_are_listed() {
        let before = effective("mqtt.max_inflight = 7\nlog.console.level = info");
        let now = effective("log.console.level = debug\nallow_anonymous = true\nnode.workers = 2");
        assert_eq!(changed(&before, &now), ["mqtt.max_inflight", "node.workers"]);
        assert_eq!(changed(&now, &now), [""; 0]);
    }
}
