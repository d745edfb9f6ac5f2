//! Validates a configuration together with everything that it refers to: rules, users, keys,
//! certificates and addresses. `spanmq start`, `config check` and `doctor` all use this module, so
//! they accept the same configurations.

use std::path::PathBuf;
use std::sync::Arc;

use spanmq_access::{api_key_file_warnings, user_file_warning};
use spanmq_auth::Access;
use spanmq_config::{
    Config, ConfigError, ConfigErrors, Inputs, KeyPath, Loaded, Origin, Problem, Warning, load,
};

use crate::settings::{self, https, oidc};

/// A validated configuration that a node can start with.
pub(crate) struct Checked {
    pub(crate) loaded: Loaded,
    pub(crate) access: Arc<Access>,
}

/// Reads the configuration and all files that it refers to.
///
/// # Errors
/// All problems that would prevent a node from starting.
pub(crate) fn read(inputs: &Inputs) -> Result<Checked, ConfigErrors> {
    // Make `ring` the process's TLS crypto provider. Ignore the error that one is installed
    // already.
    let _ = std::sync::Arc::unwrap_or_clone(spanmq_tls::provider()).install_default();
    let mut loaded = load(inputs, spanmq_text::read)?;
    let expiring = crate::certificates::configuration_warnings(&loaded.config);
    let advice = file_warnings(&loaded.config)
        .into_iter()
        .chain(expiring)
        .map(|(key, message)| Warning::Advice { origin: origin_of(&loaded, &key), key, message });
    let advice = Vec::from_iter(advice);
    loaded.warnings.extend(advice);
    let (access, mut wrong) = match Access::load(&loaded.config) {
        Ok(access) => (Some(access), vec![]),
        Err(wrong) => (None, wrong),
    };
    wrong.extend(check_rules(&mut loaded, access.as_deref()));
    wrong.extend(other_errors(&loaded.config));
    match access {
        Some(access) if wrong.is_empty() => Ok(Checked { loaded, access }),
        _ => {
            let named = |(key, error)| named(&loaded, key, &error);
            let mut errors: Vec<_> = wrong.into_iter().map(named).collect();
            errors.sort_by_key(|error: &ConfigError| match error.origin {
                Origin::File { line, column, .. } => (line, column),
                _ => (u32::MAX, 0),
            });
            Err(ConfigErrors { errors, warnings: loaded.warnings })
        }
    }
}

/// Adds warnings about likely mistakes in the access rules. Returns the error in the file of rule
/// sets, if it has one.
fn check_rules(loaded: &mut Loaded, access: Option<&Access>) -> Option<(KeyPath, anyhow::Error)> {
    let key = KeyPath::of("authorization.sources");
    let (origin, of_sets) =
        (origin_of(loaded, &key), crate::seed::rule_sets::check(&loaded.config));
    let of_files = access.into_iter().flat_map(|access| access.rules().warnings);
    for message in of_files.chain(of_sets.iter().flatten().cloned()) {
        loaded.warnings.push(Warning::Advice { origin: origin.clone(), key: key.clone(), message });
    }
    Some((key, of_sets.err()?))
}

/// Returns warnings about likely mistakes in the API key and user files, each with its
/// configuration key.
fn file_warnings(config: &Config) -> Vec<(KeyPath, String)> {
    let of = |key: &str, path: &PathBuf, find: fn(&str) -> Vec<String>| {
        let found = find(&spanmq_text::read(path).unwrap_or_default());
        Vec::from_iter(
            found
                .into_iter()
                .map(|doubt| (KeyPath::of(key), format!("{}: {doubt}", path.display()))),
        )
    };
    let keys = config
        .api_key
        .bootstrap_file
        .iter()
        .flat_map(|path| of("api_key.bootstrap_file", path, api_key_file_warnings));
    let users = config
        .authentication
        .iter()
        .filter(|it| it.enable)
        .filter_map(|it| it.bootstrap_file.as_ref());
    keys.chain(users.flat_map(|path| {
        of("authentication", path, |text| Vec::from_iter(user_file_warning(text)))
    }))
    .collect()
}

/// Returns the errors in everything except access rules and users, each with its configuration key.
pub(crate) fn other_errors(config: &Config) -> Vec<(KeyPath, anyhow::Error)> {
    let mut wrong = vec![];
    let mut check = |key: &str, error: Option<anyhow::Error>| {
        wrong.extend(error.map(|error| (KeyPath::of(key), error)));
    };
    check("api_key.bootstrap_file", spanmq_auth::api_keys(config).err());
    check("banned.bootstrap_file", crate::seed::bans::check(config).err());
    let https = https::certificate(config).and_then(|it| https::config(config, it));
    check("dashboard.listeners.https.ssl_options", https.err());
    check("dashboard.oidc", config.dashboard.oidc.as_ref().and_then(|set| oidc::config(set).err()));
    check("cluster", settings::raft(config).err());
    match settings::broker(config) {
        Err(error) => check("listeners", Some(error)),
        Ok(broker) => {
            for listener in &broker.listeners {
                let Some(tls) = listener.transport.tls() else { continue };
                let key = format!("listeners.{}.ssl_options", listener.name.replace(':', "."));
                check(&key, tls.check().err().map(Into::into));
            }
        }
    }
    wrong
}

fn named(loaded: &Loaded, key: KeyPath, error: &anyhow::Error) -> ConfigError {
    ConfigError {
        origin: origin_of(loaded, &key),
        problem: Problem::Unusable { key, reason: format!("{error:#}") },
    }
}

/// Where the key, or the nearest of its parents, was set.
fn origin_of(loaded: &Loaded, key: &KeyPath) -> Origin {
    let below = |at: &KeyPath| {
        let set = loaded.effective.iter().filter(|value| value.key.starts_with(at));
        set.map(|value| value.origin.clone()).find(|origin| *origin != Origin::Default)
    };
    let mut keys = std::iter::successors(Some(key.clone()), KeyPath::parent);
    keys.find_map(|key| below(&key)).unwrap_or_default()
}
