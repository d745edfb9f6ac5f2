//! Checks the dependencies between our crates: `node → api, cli → mqtt, raft, linking → pure crates
//! → common/topic`.
//!
//! A crate may depend only on crates in lower layers, so `mqtt`, `raft` and `linking` never use
//! each other. Pure crates must not depend on runtimes or sockets. The top-level folders import in
//! one direction too: `node → api → linking → mqtt → raft → common`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};
use serde_json::Value;

/// The layer of each crate. A crate may depend only on crates in lower layers.
const LAYERS: &[(&str, u8)] = &[
    ("spanmq-clock", 0),
    ("spanmq-hash", 0),
    ("spanmq-host", 0),
    ("spanmq-http", 0),
    ("spanmq-supervisor", 0),
    ("spanmq-tcp", 0),
    ("spanmq-text", 0),
    ("spanmq-tls", 0),
    ("spanmq-reason-code", 0),
    ("spanmq-compress", 0),
    // The test client is in the lowest layer, so that it cannot share codec bugs with the broker.
    ("spanmq-test-client", 0),
    ("spanmq-test-checks", 0),
    ("spanmq-topic", 1),
    ("spanmq-queue", 2),
    ("spanmq-trace", 2),
    ("spanmq-session", 3),
    ("spanmq-access", 3),
    ("spanmq-membership", 3),
    ("spanmq-state", 3),
    ("spanmq-link-protocol", 3),
    ("spanmq-api-model", 3),
    ("spanmq-segment", 3),
    ("spanmq-port", 3),
    ("spanmq-config", 4),
    ("spanmq-forward", 4),
    ("spanmq-replica", 4),
    ("spanmq-link-file", 4),
    ("spanmq-region", 4),
    ("spanmq-sites", 4),
    ("spanmq-mqtt", 5),
    ("spanmq-raft", 5),
    ("spanmq-linking", 5),
    ("spanmq-api", 6),
    ("spanmq-cli", 6),
    ("spanmq-transport", 6),
    ("spanmq-auth", 7),
    ("spanmq-demo", 7),
    ("spanmq", 8),
    ("spanmq-test-emqx", 8),
    ("cluster-tests", 9),
    ("spanmq-sim", 9),
    ("spanmq-bench", 9),
    ("spanmq-cost", 9),
    ("xtask", 10),
];

/// The top-level folders of the product, lowest first. A crate must not depend on one in a later
/// folder.
const FOLDERS: &[&str] = &["common", "raft", "mqtt", "linking", "api", "node"];

/// Pure crates: no runtime, no sockets, no TLS.
const PURE: &[&str] = &[
    "spanmq-hash",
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
    "spanmq-link-file",
    "spanmq-region",
    "spanmq-sites",
    "spanmq-queue",
    "spanmq-reason-code",
    "spanmq-compress",
    "spanmq-http",
];

/// The I/O libraries that a pure crate must not depend on directly.
const SHELL_ONLY: &[&str] =
    &["actix", "actix-rt", "actix-web", "openraft", "tokio", "rustls", "socket2", "redb"];

/// A crate of the workspace.
struct Package {
    name: String,
    /// The top-level folder that contains the crate.
    folder: String,
    /// The names of its normal dependencies.
    dependencies: Vec<String>,
}

/// Checks every workspace crate against the layers and the order of the folders.
pub(crate) fn check(root: &Path) -> anyhow::Result<()> {
    let layers: BTreeMap<&str, u8> = LAYERS.iter().copied().collect();
    let packages = packages(root)?;
    let mut problems = folder_violations(&packages);
    for Package { name, dependencies, .. } in packages {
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

/// Lists the dependencies that point to a higher top-level folder. Tests and tools, which are
/// outside [`FOLDERS`], may use any folder.
fn folder_violations(packages: &[Package]) -> Vec<String> {
    let rank = |package: &Package| FOLDERS.iter().position(|folder| *folder == package.folder);
    let mut problems = Vec::new();
    for user in packages {
        for used in packages.iter().filter(|used| user.dependencies.contains(&used.name)) {
            if rank(user).zip(rank(used)).is_some_and(|(user, used)| user < used) {
                problems.push(format!(
                    "{} must not use {}: {}/ is below {}/",
                    user.name, used.name, user.folder, used.folder
                ));
            }
        }
    }
    problems
}

fn packages(root: &Path) -> anyhow::Result<Vec<Package>> {
    let output = Command::new("cargo")
        .args(["metadata", "--format-version=1", "--no-deps"])
        .current_dir(root)
        .output()
        .context("cannot run cargo metadata")?;
    let metadata: Value = serde_json::from_slice(&output.stdout).context("cargo metadata")?;
    let packages = metadata["packages"].as_array().context("no packages in the metadata")?;
    let root = metadata["workspace_root"].as_str().context("no root in the metadata")?;
    packages.iter().map(|one| package(one, Path::new(root))).collect()
}

fn package(package: &Value, root: &Path) -> anyhow::Result<Package> {
    let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
    let normal = |d: &&Value| d["kind"].is_null();
    let dependencies = package["dependencies"].as_array().map(Vec::as_slice).unwrap_or_default();
    let manifest = text(&package["manifest_path"]);
    let folder = Path::new(&manifest).strip_prefix(root).ok().and_then(|path| path.iter().next());
    let folder = folder.with_context(|| format!("{manifest} is outside the workspace"))?;
    Ok(Package {
        name: text(&package["name"]),
        folder: folder.to_string_lossy().into_owned(),
        dependencies: dependencies.iter().filter(normal).map(|d| text(&d["name"])).collect(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn dependency_within_the_same_layer_is_rejected() {
        let layers = LAYERS.iter().copied().collect();
        assert!(violation(&layers, "spanmq-mqtt", 4, "spanmq-raft").is_some());
        assert!(violation(&layers, "spanmq-mqtt", 4, "spanmq-topic").is_none());
    }

    #[test]
    fn folder_check_rejects_only_dependencies_on_crates_in_a_higher_layer_folder() {
        let at = |folder: &str, name: &str, uses: &[&str]| {
            let uses: Vec<_> = uses.iter().map(|name| json!({ "name": name })).collect();
            let metadata = json!({
                "name": name,
                "manifest_path": format!("/repo/{folder}/Cargo.toml"),
                "dependencies": uses,
            });
            package(&metadata, Path::new("/repo")).expect("the crate is in the workspace")
        };
        let packages = [
            at("common/topic", "topic", &["bytes"]),
            at("raft", "raft", &["topic", "session"]),
            at("mqtt/session", "session", &["topic"]),
            at("mqtt", "mqtt", &["session"]),
            at("bench", "bench", &["mqtt"]),
        ];
        assert_eq!(
            folder_violations(&packages),
            ["raft must not use session: raft/ is below mqtt/"]
        );
    }

    #[test]
    fn pure_crate_must_not_depend_on_a_runtime() {
        let layers = LAYERS.iter().copied().collect();
        assert!(violation(&layers, "spanmq-state", 2, "tokio").is_some());
        assert!(violation(&layers, "spanmq-session", 2, "ntex-io").is_some());
        assert!(violation(&layers, "spanmq-session", 2, "bytes").is_none());
    }
}
