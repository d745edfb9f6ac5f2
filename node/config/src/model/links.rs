//! The links in the configuration file, kept as JSON for `spanmq_link_protocol::config`.

use std::path::{Path, PathBuf};

use serde_json::Value;
use spanmq_link_protocol::config::{
    LinkConfig, ParseContext, parse_file_over, parse_stored, redact,
};

use crate::origin::{KeyPath, Node, Origin};
use crate::scalars::in_folder;
use crate::setting::{Effective, Reader, Setting};

const TLS_FILES: [&str; 3] = ["cacertfile", "certfile", "keyfile"];

/// The links in the configuration file, in order. Their edits change the replicated list of links.
#[derive(Clone, PartialEq, Default, derive_more::Debug)]
#[debug("{seeds:?}")]
pub struct LinkSeeds {
    seeds: Vec<LinkSeed>,
}

/// One link in the configuration file. `Debug` hides its secrets.
#[derive(Clone, PartialEq, derive_more::Debug)]
#[debug("{}", redact(value))]
pub struct LinkSeed {
    value: Value,
    config: Option<LinkConfig>,
    at: KeyPath,
    node: Node,
}

impl LinkSeeds {
    pub fn iter(&self) -> impl Iterator<Item = &LinkSeed> {
        self.seeds.iter()
    }

    /// Returns the validated links. After a successful load, every seed has one.
    pub fn configs(&self) -> impl Iterator<Item = &LinkConfig> {
        self.seeds.iter().filter_map(|seed| seed.config.as_ref())
    }

    /// Like [`Self::configs`], for a cluster that has links already. `stored` gives the JSON of the
    /// link with a name. A link without `ssl.enable` then keeps using TLS, or keeps not using it.
    pub fn configs_over<'a>(
        &self,
        cluster: &str,
        stored: impl Fn(&str) -> Option<&'a str>,
    ) -> Vec<LinkConfig> {
        let context = ParseContext { local_cluster: cluster };
        let config = |seed: &LinkSeed| {
            let new = seed.config.as_ref()?;
            let old = stored(&new.name).and_then(|json| serde_json::from_str(json).ok());
            let old = old.and_then(|json| parse_stored(&json, context).ok());
            Some(
                parse_file_over(&seed.value, old.as_ref(), context).unwrap_or_else(|_| new.clone()),
            )
        };
        self.seeds.iter().filter_map(config).collect()
    }

    pub(crate) fn seeds_mut(&mut self) -> &mut [LinkSeed] {
        &mut self.seeds
    }
}

impl LinkSeed {
    /// Returns the link as JSON. It includes secrets, so do not log it. Relative certificate paths
    /// are already resolved against the configuration file's folder.
    pub fn value(&self) -> &Value {
        &self.value
    }

    /// The position at which the link's definition starts.
    pub fn origin(&self) -> &Origin {
        &self.node.origin
    }

    /// Returns where a field of the link was set, falling back to its nearest parent. `key` is a
    /// full path.
    pub fn origin_of(&self, key: &KeyPath) -> &Origin {
        let mut inner = key.segments().get(self.at.segments().len()..).unwrap_or_default();
        loop {
            if let Some(node) = self.node.get(inner) {
                return &node.origin;
            }
            let Some((_, parents)) = inner.split_last() else { return &self.node.origin };
            inner = parents;
        }
    }

    pub(crate) fn at(&self) -> &KeyPath {
        &self.at
    }

    pub(crate) fn set_config(&mut self, config: LinkConfig) {
        self.config = Some(config);
    }

    /// Resolves relative certificate paths against `base`.
    pub(crate) fn rebase(&mut self, base: &Path) {
        for path in link_tls_paths(&mut self.value) {
            *path = in_folder(base, path).to_string_lossy().into_owned();
        }
    }

    /// Returns the certificate files that must exist: none unless both the link and its TLS are
    /// enabled (C-10).
    pub(crate) fn tls_files(&self) -> Vec<(&'static str, PathBuf)> {
        let Some(link) = self.config.as_ref().filter(|link| link.enable && link.ssl.enable) else {
            return vec![];
        };
        let tls = &link.ssl;
        let keyfile = tls.keyfile.as_ref().map(|key| key.reveal());
        TLS_FILES
            .into_iter()
            .zip([tls.cacertfile.as_deref(), tls.certfile.as_deref(), keyfile])
            .filter_map(|(field, text)| Some((field, text.filter(|text| is_path(text))?.into())))
            .collect()
    }
}

/// The paths of the certificate and key files in the JSON form of a link.
pub fn link_tls_paths(link: &mut Value) -> impl Iterator<Item = &mut String> {
    let fields = link.get_mut("ssl").and_then(Value::as_object_mut).into_iter().flatten();
    fields.filter_map(|(field, value)| match value {
        Value::String(text) if TLS_FILES.contains(&field.as_str()) => {
            is_path(text.trim_start_matches("${EMQX_ETC_DIR}")).then_some(text)
        }
        _ => None,
    })
}

/// Whether a certificate field is a plain path, rather than PEM text or a path with environment
/// variables, which the link expands itself.
fn is_path(text: &str) -> bool {
    !text.is_empty() && !text.contains("-----BEGIN") && !text.contains("${")
}

impl Setting for LinkSeeds {
    fn read(node: Option<&Node>, _: Self, at: &KeyPath, reader: &mut Reader<'_>) -> Self {
        let seeds = reader
            .list(node, at)
            .into_iter()
            .enumerate()
            .map(|(index, node)| LinkSeed {
                value: node.to_json(),
                config: None,
                at: at.child((index + 1).to_string()),
                node: node.clone(),
            })
            .collect();
        let seeds = Self { seeds };
        let origin = node.map_or(Origin::Default, |node| node.origin.clone());
        reader.effective.push(Effective { key: at.clone(), value: seeds.show(), origin });
        seeds
    }

    fn show(&self) -> Value {
        Value::Array(self.seeds.iter().map(|seed| redact(&seed.value)).collect())
    }

    fn schema() -> Value {
        serde_json::json!({
            "type": "array",
            "items": { "type": "object", "required": ["name", "server", "topics"] }
        })
    }

    fn blank() -> Self {
        Self::default()
    }
}
