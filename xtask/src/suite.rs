//! The test suite. Each test runs once: one that fails now and then has to be mended.

use crate::cargo;

/// Real-process tests start `target/debug/spanmq`, with fail points. It comes with the tests
/// (`node/tests`): built by itself it would need most libraries a second time, with other features.
const TEST: [&str; 4] = ["test", "--workspace", "--features", "spanmq/testing"];

/// Builds the node and all tests.
pub(crate) fn build() -> anyhow::Result<()> {
    cargo(&[&TEST[..], &["--no-run", "--quiet"]].concat())
}

pub(crate) fn run(args: &[String]) -> anyhow::Result<()> {
    build()?;
    let mut all = [&TEST[..], &["--no-fail-fast"]].concat();
    all.extend(args.iter().map(String::as_str));
    cargo(&all)
}
