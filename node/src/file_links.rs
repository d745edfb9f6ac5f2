//! The links in this node's configuration file: applies their edits, and reports where the stored links,
//! which are in force, differ from them.

mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use anyhow::Context as _;
use parking_lot::Mutex;
use serde_json::Value;
use spanmq_config::{Config, LinksSource, Origin, link_tls_paths};
use spanmq_link_file::{File, FileLink, stored_config, with_former_defaults};
use spanmq_link_protocol::config::{LinkConfig, ParseContext, Reveal, parse_file_over};
use spanmq_link_protocol::status::ReasonReport;
use spanmq_raft::RaftNode;
use spanmq_state::{Link, State};

/// Maximum number of links that an alarm names.
const NAMED_MAX: usize = 10;

#[derive(Default)]
pub(crate) struct FileLinks {
    node: String,
    cluster: String,
    file: Option<PathBuf>,
    /// Whether the node was started with `cluster.links_source = file`.
    replaces_all: bool,
    /// The links of the last start or reload, in order.
    written: Mutex<Arc<[FileLink]>>,
    /// The same by name, and whether a file defines them.
    links: Mutex<BTreeMap<String, (LinkConfig, bool)>>,
    /// The links whose last edit was refused, each with the reason.
    refused: Mutex<Vec<(String, String)>>,
}

impl FileLinks {
    pub(crate) fn new(config: &Config, file: Option<&Path>) -> Arc<Self> {
        let links = Self {
            node: config.node.name.as_str().to_owned(),
            cluster: config.cluster.name.as_str().to_owned(),
            file: file.and_then(|file| absolute(file).ok()),
            replaces_all: config.cluster.links_source == LinksSource::File,
            ..Self::default()
        };
        links.reload(config);
        Arc::new(links)
    }

    pub(crate) fn reload(&self, config: &Config) {
        let seeds = &config.cluster.links;
        let in_file = seeds.iter().map(|seed| matches!(seed.origin(), Origin::File { .. }));
        let links = seeds.configs().cloned().zip(in_file);
        *self.links.lock() = links.map(|link| (link.0.name.clone(), link)).collect();
        let both = seeds.iter().map(|seed| seed.value().clone()).zip(seeds.configs().cloned());
        *self.written.lock() = both.map(|(written, config)| FileLink { written, config }).collect();
    }

    /// Applies what has changed in the configuration since this node last did so.
    ///
    /// # Errors
    /// The cluster cannot commit a change.
    pub(crate) async fn apply(&self, raft: &RaftNode) -> anyhow::Result<()> {
        if self.replaces_all {
            return Ok(());
        }
        let links = self.written.lock().clone();
        let file = File {
            node: raft.id(),
            context: ParseContext { local_cluster: &self.cluster },
            links: &links,
            salt: rand::random(),
            spec: spanmq_linking::link_spec,
        };
        let refused = store::store(raft, &file).await;
        let refused = refused.context("the links of the configuration cannot be stored")?;
        for (link, why) in &refused {
            tracing::error!(link, why, "an edit of a link in the configuration is refused");
        }
        *self.refused.lock() = refused;
        Ok(())
    }

    /// Describes the changes of the configuration that are refused, or that wait for other members.
    pub(crate) fn problems(&self, raft: &RaftNode) -> Vec<String> {
        let (refused, state) = (self.refused.lock().clone(), raft.state());
        let files = state.link_files();
        let is_paused = |it: &&str| state.links().get(it).is_some_and(|it| it.enable && it.paused);
        let paused = files.dropped_by(raft.id()).filter(is_paused).map(|link| {
            let others = state.cluster().members().filter(|it| files.may_have(it.id, link));
            let others = Vec::from_iter(others.map(|it| &*it.name)).join(", ");
            format!("{link} is paused until it is also removed on {others}")
        });
        let refused = refused.iter().map(|(link, why)| format!("{link} is refused: {why}"));
        refused.chain(paused).take(NAMED_MAX).collect()
    }

    /// The warning for a link that is disabled because no configuration has it any more.
    pub(crate) fn removal_warning() -> ReasonReport {
        ReasonReport {
            code: "file_removed".to_owned(),
            message:
                "The link was disabled, because it was removed from the configuration. It keeps \
                      its backlog."
                    .to_owned(),
            advice: "Put it back, enable it to run it without the file, or delete it.".to_owned(),
        }
    }

    /// The warning for a stored link that has other settings in the configuration. It names
    /// fields but no values, which may be secrets.
    pub(crate) fn warning(&self, stored: &Link) -> Option<ReasonReport> {
        let (wanted, is_in_file) = self.links.lock().get(&*stored.name)?.clone();
        let context = ParseContext { local_cluster: &self.cluster };
        let (stored, links) = (stored_config(stored, context)?, self.written.lock().clone());
        // An omitted `ssl.enable` refers to the stored link.
        let link = links.iter().find(|link| link.config.name == wanted.name)?;
        let written = with_former_defaults(&link.written, &stored);
        let wanted = parse_file_over(&written, Some(&stored), context).unwrap_or(wanted);
        let fields = differing(&wanted, &stored, Reveal::Stored);
        (!fields.is_empty()).then(|| ReasonReport {
            code: "file_differs".to_owned(),
            message: format!(
                "The configuration of {} has other settings for this link, which are not in force: {}.",
                self.node,
                fields.join(", ")
            ),
            advice: self.advice(is_in_file, differing(&wanted, &stored, Reveal::Redacted).is_empty()),
        })
    }

    /// Logs each configured link that the cluster lacks, or has with other settings.
    pub(crate) fn log_differences(&self, state: &State) {
        let links = self.links.lock().clone();
        for (link, (_, is_in_file)) in links {
            let advice = match state.links().get(&link) {
                Some(stored) => self.warning(stored).map(|warning| warning.advice),
                None => Some(self.advice(is_in_file, false)),
            };
            if let Some(advice) = advice {
                tracing::warn!(
                    link,
                    advice,
                    "a link of the configuration is not in force as written"
                );
            }
        }
    }

    fn advice(&self, is_in_file: bool, only_secrets_differ: bool) -> String {
        if self.replaces_all {
            return "Give all members the same cluster.links, and restart one of them.".to_owned();
        }
        let Some(file) = self.file.as_ref().filter(|_| is_in_file) else {
            return "Give the link and the environment variables the same settings.".to_owned();
        };
        let file = file.to_string_lossy();
        let mut file = shlex::try_quote(&file).unwrap_or_default().into_owned();
        if only_secrets_differ {
            file += " --set-secrets";
        }
        format!(
            "To apply all links of the file, run `spanmq link apply {file}` on that node. To keep \
             the stored settings, write them into the file and reload."
        )
    }
}

/// The top-level fields in which two links differ.
fn differing(one: &LinkConfig, other: &LinkConfig, reveal: Reveal) -> Vec<String> {
    let both = [one, other].map(|link| {
        let mut json = link.to_json(reveal);
        json["ps_actor_incarnation"] = Value::Null;
        for path in link_tls_paths(&mut json) {
            *path = absolute(&*path).unwrap_or_default().display().to_string();
        }
        json
    });
    let fields =
        BTreeSet::from_iter(both.iter().flat_map(Value::as_object).flat_map(|it| it.keys()));
    fields.into_iter().filter(|field| both[0][field] != both[1][field]).cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use spanmq_link_protocol::config::parse_file;

    use super::*;

    fn link(topic: &str, password: &str, ca: &Path) -> LinkConfig {
        let link = json!({
            "name": "eu", "server": "h:1", "topics": [topic], "username": "u", "password": password,
            "ssl": { "enable": true, "cacertfile": ca },
        });
        parse_file(&link, ParseContext { local_cluster: "us" }).unwrap()
    }

    #[test]
    fn secrets_differ_but_two_spellings_of_a_path_do_not() {
        let one = link("a", "old", Path::new("ca.pem"));
        let other = link("b", "new", &absolute("ca.pem").unwrap());
        assert_eq!(differing(&one, &other, Reveal::Stored), ["password", "topics"]);
        assert_eq!(differing(&one, &other, Reveal::Redacted), ["topics"]);
    }
}
