//! Validates the links in the configuration file: each link, the list as a whole, and certificate
//! files.

use std::io;
use std::path::Path;

use serde_json::Value;
use spanmq_link_protocol::config::{
    ParseContext, ValidationError, check_list, parse_file, warnings,
};

use crate::check::reason;
use crate::error::{Problem, Warning, closest};
use crate::findings::Findings;
use crate::model::{Config, LinkSeed};
use crate::origin::{KeyPath, Origin};

/// Validates every link (docs/linking.md). Relative certificate paths are resolved against `base`.
pub(crate) fn links(
    config: &mut Config,
    base: &Path,
    read: &dyn Fn(&Path) -> io::Result<String>,
    origin: &dyn Fn(&KeyPath) -> Origin,
    findings: &mut Findings,
) {
    let cluster = config.cluster.name.clone();
    let context = ParseContext { local_cluster: cluster.as_str() };
    for seed in config.cluster.links.seeds_mut() {
        seed.rebase(base);
        match parse_file(seed.value(), context) {
            Ok(link) => {
                let advice = warnings(&link).into_iter().map(|warning| Warning::Advice {
                    key: seed.at().clone(),
                    message: warning.message,
                    origin: seed.origin().clone(),
                });
                findings.warnings.extend(advice);
                seed.set_config(link);
                files(seed, read, findings);
            }
            Err(errors) => {
                for error in &errors {
                    for (key, problem) in problems(seed.at(), error) {
                        findings.error(seed.origin_of(&key).clone(), problem);
                    }
                }
            }
        }
    }
    let all = KeyPath::of("cluster.links");
    let links: Vec<_> = config.cluster.links.configs().cloned().collect();
    for error in check_list(&links) {
        findings
            .error(origin(&all), Problem::Unusable { key: all.clone(), reason: error.explain() });
    }
}

/// Converts a link validation error to configuration problems, one for each unknown field.
fn problems(at: &KeyPath, error: &ValidationError) -> Vec<(KeyPath, Problem)> {
    let inner = error.path.clone().unwrap_or_default();
    let key = at.joined(&KeyPath::from_segments(inner));
    let field = |name: &str| error.body.get(name).and_then(Value::as_str).unwrap_or_default();
    if field("reason") != "unknown_fields" {
        let reason = error.explain();
        return vec![(key.clone(), Problem::Unusable { key, reason })];
    }
    field("unknown")
        .split(',')
        .map(|name| {
            let nearest = closest(name, field("unmatched").split(',')).map(|near| key.child(near));
            let key = key.child(name);
            (key.clone(), Problem::UnknownKey { key, nearest })
        })
        .collect()
}

fn files(seed: &LinkSeed, read: &dyn Fn(&Path) -> io::Result<String>, findings: &mut Findings) {
    for (field, path) in seed.tls_files() {
        if let Err(error) = read(&path) {
            let key = seed.at().child("ssl").child(field);
            let origin = seed.origin_of(&key).clone();
            let reason = reason(&error);
            findings.error(origin, Problem::File { key, path, reason });
        }
    }
}
