//! SIGHUP: the configuration is read again, and what can change while clients are connected does: access
//! rules, users, anonymous access, API keys, certificates of listeners, the log level (A7). What
//! is wrong changes nothing; what counts from the next start only is named.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use spanmq_config::{Config, Effective, Inputs, Loaded, load};
use spanmq_mqtt::config::{ClientCertificates, Transport};
use spanmq_mqtt::{BrokerHandle, ServerCertificate};
use spanmq_raft::RaftNode;
use spanmq_supervisor::restarting;
use tokio::signal::unix::{SignalKind, signal};

use crate::log::SetLevel;
use crate::seed::seed_keys;
use crate::wiring::access::Access;
use crate::wiring::settings;

/// Keys that are followed, with all below them.
const FOLLOWED: &[&str] = &[
    "authentication",
    "authentication_settings",
    "authorization",
    "allow_anonymous",
    "api_key",
    LOG_LEVEL,
];
/// Below a followed key, but read only at the start.
const DENY_ACTION: &str = "authorization.deny_action";
const LOG_LEVEL: &str = "log.console.level";

/// What a reload reaches.
pub(crate) struct Reload {
    pub(crate) inputs: Inputs,
    /// As the node runs with them.
    pub(crate) effective: Vec<Effective>,
    pub(crate) client_cas: ClientCas,
    pub(crate) set_level: SetLevel,
}

/// The files by which listeners verify client certificates, with their content at the start.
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

/// The parts that follow.
#[derive(Clone)]
pub(crate) struct Followers {
    raft: RaftNode,
    access: Arc<Access>,
    broker: BrokerHandle,
    /// Of the API.
    https: Option<Arc<ServerCertificate>>,
}

impl Followers {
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
    /// Waits for SIGHUP, again and again.
    pub(crate) fn on_hangup(self, followers: Followers) {
        actix_rt::spawn(async move { restarting("reload", || self.run(&followers)).await });
    }

    async fn run(&self, followers: &Followers) {
        let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
        while hangup.recv().await.is_some() {
            let (inputs, raft) = (self.inputs.clone(), followers.raft.clone());
            let (followers, client_cas) = (followers.clone(), self.client_cas.clone());
            // The disk may be slow.
            let read = tokio::task::spawn_blocking(move || {
                for file in client_cas.changed() {
                    let file = file.display().to_string();
                    tracing::warn!(file, "changed client CAs take effect only after a restart");
                }
                follow(&inputs, &followers)
            })
            .await;
            if let Ok(Some(loaded)) = read {
                (self.set_level)(&loaded.config);
                let keys = changed(&self.effective, &loaded.effective);
                if !keys.is_empty() {
                    let keys = keys.join(", ");
                    tracing::warn!(keys, "these settings count from the next start only");
                }
                if let Err(error) = seed_keys(&raft, &loaded.config).await {
                    let error = format!("{error:#}");
                    tracing::error!(error, "the API keys of the file were not reloaded");
                }
            }
        }
    }
}

/// Reads everything and hands it on; none when the configuration or its rules are of no use.
fn follow(inputs: &Inputs, followers: &Followers) -> Option<Loaded> {
    let loaded = match load(inputs, spanmq_text::read) {
        Ok(loaded) => loaded,
        Err(errors) => {
            for error in &errors.errors {
                let (place, error) = (error.origin.to_string(), error.problem.to_string());
                tracing::error!(place, error, "nothing was reloaded; the former settings hold");
            }
            return None;
        }
    };
    match followers.access.reload(&loaded.config) {
        Ok(rules) => {
            tracing::info!(rules, "rules and users reloaded; subscriptions they forbid now end");
            followers.broker.rights_changed();
        }
        Err(error) => {
            let error = format!("{error:#}");
            tracing::error!(error, "the rules were not reloaded; the former ones hold");
            return None;
        }
    }
    for certificate in followers.broker.certificates().chain(&followers.https) {
        let file = certificate.file().display().to_string();
        match certificate.renew() {
            Ok(true) => tracing::info!(file, "certificate renewed"),
            Ok(false) => {}
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::error!(
                    file,
                    error,
                    "the certificate was not renewed; the former one holds"
                );
            }
        }
    }
    Some(loaded)
}

/// Keys whose value is another one and that nobody follows.
fn changed(before: &[Effective], now: &[Effective]) -> Vec<String> {
    let by_key = |values: &[Effective]| -> BTreeMap<String, serde_json::Value> {
        values.iter().map(|one| (one.key.to_string(), one.value.clone())).collect()
    };
    let (before, now) = (by_key(before), by_key(now));
    let keys = before.keys().chain(now.keys().filter(|key| !before.contains_key(*key)));
    let followed = |key: &str| {
        key != DENY_ACTION
            && FOLLOWED.iter().any(|start| {
                key.strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            })
    };
    let differs = |key: &&String| before.get(*key) != now.get(*key) && !followed(key);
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
    fn a_changed_deny_action_is_named_although_the_rules_are_reloaded() {
        let now = effective("authorization { deny_action = disconnect, no_match = allow }");
        assert_eq!(changed(&effective(""), &now), [DENY_ACTION]);
    }

    #[test]
    fn a_file_of_client_cas_with_new_content_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let cas = ClientCas::read([file.path().to_owned()]);
        assert_eq!(cas.changed().count(), 0);
        std::fs::write(&file, "another CA").unwrap();
        assert_eq!(cas.changed().collect::<Vec<_>>(), [file.path()]);
    }

    #[test]
    fn settings_that_wait_for_a_start_are_named() {
        let before = effective("mqtt.max_inflight = 7\nlog.console.level = info");
        let now = effective("log.console.level = debug\nallow_anonymous = true\nnode.workers = 2");
        assert_eq!(changed(&before, &now), ["mqtt.max_inflight", "node.workers"]);
        assert_eq!(changed(&now, &now), [""; 0]);
    }
}
