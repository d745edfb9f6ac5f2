//! Checks the dependencies between our crates: `node → api, cli → mqtt, raft, linking → pure crates
//! → common/topic`.
//!
//! A crate may depend only on crates in lower layers, so `mqtt`, `raft` and `linking` never use
//! each other. Pure crates must not depend on runtimes or sockets.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};
use serde_json::Value;

/// The layer of each crate. A crate may depend only on crates in lower layers.
const LAYERS: &[(&str, u8)] = &[
    ("spanmq-clock", 0),
    ("spanmq-http", 0),
    ("spanmq-supervisor", 0),
    ("spanmq-tcp", 0),
    ("spanmq-text", 0),
    ("spanmq-tls", 0),
    ("spanmq-topic", 0),
    ("spanmq-queue", 0),
    ("spanmq-compress", 0),
    // In the lowest layer, so that it cannot share a codec, and its bugs, with the broker.
    ("spanmq-test-client", 0),
    ("spanmq-session", 1),
    ("spanmq-access", 1),
    ("spanmq-membership", 1),
    ("spanmq-state", 1),
    ("spanmq-link-protocol", 1),
    ("spanmq-api-model", 1),
    ("spanmq-segment", 1),
    ("spanmq-port", 1),
    ("spanmq-config", 2),
    ("spanmq-forward", 2),
    ("spanmq-replica", 2),
    ("spanmq-sites", 2),
    ("spanmq-mqtt", 3),
    ("spanmq-raft", 3),
    ("spanmq-linking", 3),
    ("spanmq-api", 4),
    ("spanmq-cli", 4),
    ("spanmq-demo", 5),
    ("spanmq", 6),
    ("cluster-tests", 7),
    ("spanmq-bench", 7),
    ("spanmq-cost", 7),
    ("xtask", 8),
];

/// Pure crates: no runtime, no sockets, no TLS.
const PURE: &[&str] = &[
    "spanmq-topic",
    "spanmq-session",
    "spanmq-access",
    "spanmq-forward",
    "spanmq-membership",
    "spanmq-state",
    "spanmq-link-protocol",
    "spanmq-api-model",
    "spanmq-config",
    "spanmq-replica",
    "spanmq-sites",
    "spanmq-queue",
    "spanmq-compress",
    "spanmq-http",
];

/// The I/O libraries that a pure crate must not depend on directly.
const SHELL_ONLY: &[&str] =
    &["actix", "actix-rt", "actix-web", "openraft", "tokio", "rustls", "socket2", "redb"];

/// Checks every workspace crate against the layers.
pub(crate) fn check(root: &Path) -> anyhow::Result<()> {
    let layers: BTreeMap<&str, u8> = LAYERS.iter().copied().collect();
    let mut problems = Vec::new();
    for (name, dependencies) in packages(root)? {
        let Some(&layer) = layers.get(name.as_str()) else {
            problems.push(format!("{name}: not in the layers of xtask/src/edges.rs; add it there"));
            continue;
        };
        for dependency in dependencies {
            problems.extend(violation(&layers, &name, layer, &dependency));
        }
    }
    if !problems.is_empty() {
        bail!("forbidden crate dependencies:\n  {}", problems.join("\n  "));
    }
    Ok(())
}

fn violation(
    layers: &BTreeMap<&str, u8>,
    name: &str,
    layer: u8,
    dependency: &str,
) -> Option<String> {
    let shell = SHELL_ONLY.contains(&dependency) || dependency.starts_with("ntex");
    if PURE.contains(&name) && shell {
        return Some(format!("{name} is pure and must not use {dependency}"));
    }
    let lower = *layers.get(dependency)?;
    (lower >= layer).then(|| format!("{name} must not use {dependency}: not a lower layer"))
}

/// Workspace packages with the names of their normal dependencies.
fn packages(root: &Path) -> anyhow::Result<Vec<(String, Vec<String>)>> {
    let output = Command::new("cargo")
        .args(["metadata", "--format-version=1", "--no-deps"])
        .current_dir(root)
        .output()
        .context("cannot run cargo metadata")?;
    let metadata: Value = serde_json::from_slice(&output.stdout).context("cargo metadata")?;
    let packages = metadata["packages"].as_array().context("no packages in the metadata")?;
    Ok(packages.iter().map(package).collect())
}

fn package(package: &Value) -> (String, Vec<String>) {
    let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
    let normal = |d: &&Value| d["kind"].is_null();
    let dependencies = package["dependencies"].as_array().map(Vec::as_slice).unwrap_or_default();
    (text(&package["name"]), dependencies.iter().filter(normal).map(|d| text(&d["name"])).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependency_within_the_same_layer_is_rejected() {
        let layers = LAYERS.iter().copied().collect();
        assert!(violation(&layers, "spanmq-mqtt", 3, "spanmq-raft").is_some());
        assert!(violation(&layers, "spanmq-mqtt", 3, "spanmq-topic").is_none());
    }

    #[test]
    fn pure_crate_must_not_depend_on_a_runtime() {
        let layers = LAYERS.iter().copied().collect();
        assert!(violation(&layers, "spanmq-state", 1, "tokio").is_some());
        assert!(violation(&layers, "spanmq-session", 1, "ntex-io").is_some());
        assert!(violation(&layers, "spanmq-session", 1, "bytes").is_none());
    }
}
