//! The test binaries that cargo builds, and the tests in them.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::Value;

use super::WORKSPACE;
use crate::tools::output;
use crate::{child, root};

/// The order in which tests start: quick ones first, so that most failures show within a minute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Unit,
    InProcess,
    RealNodes,
    /// The MQTT conformance tests. They are short and start last, to fill the cores at the end.
    Conformance,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Binary {
    pub(super) kind: Kind,
    /// The package's folder, followed by the name of an integration test: `raft`, `api/rest`.
    pub(super) name: String,
    pub(super) path: PathBuf,
    /// The package's folder, which is the working directory that cargo would use.
    pub(super) package: PathBuf,
}

pub(super) struct Test<'a> {
    pub(super) binary: &'a Binary,
    pub(super) name: String,
    pub(super) is_ignored: bool,
}

impl Binary {
    /// Parses one line of cargo's JSON output. Returns `None` unless it reports a test binary.
    fn parse(message: &Value, workspace: &Path) -> Option<Self> {
        let path = message["executable"].as_str().filter(|_| message["profile"]["test"] == true)?;
        let package = Path::new(message["manifest_path"].as_str()?).parent()?;
        let folder = package.strip_prefix(workspace).unwrap_or(package).display().to_string();
        let target = message["target"]["name"].as_str()?;
        let kind = match (message["target"]["kind"][0] == "test", folder.as_str(), target) {
            (false, ..) => Kind::Unit,
            (true, "cluster-tests", "conformance") => Kind::Conformance,
            (true, "cluster-tests", _) => Kind::RealNodes,
            (true, ..) => Kind::InProcess,
        };
        let name = if kind == Kind::Unit { folder } else { format!("{folder}/{target}") };
        Some(Self { kind, name, path: path.into(), package: package.into() })
    }

    pub(super) fn command(&self) -> Command {
        let mut command = child(&self.path);
        command.current_dir(&self.package);
        command
    }

    fn list(&self, only: &[&str]) -> anyhow::Result<Vec<String>> {
        let listed = output(self.command().args(["--list", "--format=terse"]).args(only))?;
        Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(Into::into).collect())
    }
}

/// Tests of a behaviour that the node guarantees only within a fixed time. Other tests could take
/// that time away, so these run alone.
const ALONE: [&str; 2] = [
    // A SUBACK waits for a link for at most one second.
    "requests::every_request_over_",
    "sites::demand::request_right_after_the_suback_",
];

/// Tests that each start six nodes under steady load. Several at once starve each other's nodes.
const HEAVY: &str = "demo::";

impl Test<'_> {
    pub(super) fn is_heavy(&self) -> bool {
        self.name.starts_with(HEAVY)
    }

    pub(super) fn runs_alone(&self) -> bool {
        ALONE.iter().any(|prefix| self.name.starts_with(prefix))
    }

    pub(super) fn full_name(&self) -> String {
        format!("{}::{}", self.binary.name, self.name)
    }
}

/// Builds the node and all tests, with cargo's progress visible. Returns the binaries sorted by
/// [`Kind`].
pub(super) fn build() -> anyhow::Result<Vec<Binary>> {
    let built = executables(&[&["test", "--no-run"][..], &WORKSPACE].concat())?;
    let mut binaries = Vec::from_iter(built.iter().filter_map(|it| Binary::parse(it, &root())));
    binaries.sort();
    Ok(binaries)
}

/// Runs cargo with `args`, and returns its JSON message for each executable.
pub(crate) fn executables(args: &[&str]) -> anyhow::Result<Vec<Value>> {
    let mut cargo = child("cargo");
    cargo.env("RUSTC_WORKSPACE_WRAPPER", root().join("xtask/rustc-for-tests"));
    let printed = output(cargo.args(args).arg("--message-format=json-render-diagnostics"))?;
    let parse = |line| serde_json::from_str(line).with_context(|| format!("cargo printed {line}"));
    let mut messages = printed.lines().map(parse).collect::<anyhow::Result<Vec<Value>>>()?;
    messages.retain(|message| message["executable"].is_string());
    Ok(messages)
}

pub(super) fn tests(binaries: &[Binary]) -> anyhow::Result<Vec<Test<'_>>> {
    let mut tests = Vec::new();
    for binary in binaries {
        let ignored = binary.list(&["--ignored"])?;
        let test = |name| Test { binary, is_ignored: ignored.contains(&name), name };
        tests.extend(binary.list(&[])?.into_iter().map(test));
    }
    Ok(tests)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(folder: &str, kind: &str, name: &str, is_test: bool) -> Option<Binary> {
        let message = json!({
            "executable": "/w/target/x", "manifest_path": format!("/w/{folder}/Cargo.toml"),
            "profile": { "test": is_test }, "target": { "kind": [kind], "name": name },
        });
        Binary::parse(&message, Path::new("/w"))
    }

    #[test]
    fn cargo_output_yields_only_test_binaries_with_unit_tests_first() {
        let mut binaries = Vec::from_iter(
            [
                parse("cluster-tests", "test", "conformance", true),
                parse("cluster-tests", "test", "homes", true),
                parse("mqtt", "test", "broker", true),
                parse("raft/port", "lib", "spanmq_port", true),
                parse("node", "bin", "spanmq", true),
                parse("node", "bin", "spanmq", false),
            ]
            .into_iter()
            .flatten(),
        );
        binaries.sort();
        let names: Vec<_> = binaries.iter().map(|binary| binary.name.as_str()).collect();
        let expected = "node raft/port mqtt/broker cluster-tests/homes cluster-tests/conformance";
        assert_eq!(names.join(" "), expected);
    }

    #[test]
    fn the_tests_of_a_real_binary_are_listed() {
        let (path, package) = (std::env::current_exe().expect("this test"), root());
        let binaries = [Binary { kind: Kind::Unit, name: "xtask".into(), path, package }];
        let names: Vec<_> = tests(&binaries).expect("lists").iter().map(Test::full_name).collect();
        let own = "xtask::suite::list::tests::the_tests_of_a_real_binary_are_listed";
        assert!(names.iter().any(|name| name == own), "{names:?}");
    }
}
