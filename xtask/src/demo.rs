//! `cargo xtask demo`: builds the node quickly, from the same compiled libraries as the tests, and
//! runs its demo (docs/decisions/0066).

use std::os::unix::process::CommandExt as _;

use anyhow::Context;

use crate::child;
use crate::suite::{WORKSPACE, executables};

/// The node, and two small targets without which the tests would compile many libraries again. Only
/// an example or a test makes cargo enable the features that dev-dependencies ask for. With xtask,
/// the parser libraries are not only used by macros, which changes their compiler flags.
const BUILD: [&str; 7] = ["build", "--bin", "spanmq", "--example", "table_rates", "--bin", "xtask"];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The options of `spanmq demo`, such as `--chaos`; `--help` lists them after the build.
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    options: Vec<String>,
}

/// Replaces this process with the demo, so that it gets the terminal and all signals.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let built = executables(&[&BUILD[..], &WORKSPACE].concat())?;
    let node = built.iter().find(|message| message["target"]["name"] == "spanmq");
    let node = node.and_then(|it| it["executable"].as_str()).context("cargo built no `spanmq`")?;
    let error = child(node).arg("demo").args(&args.options).exec();
    Err(error).with_context(|| format!("cannot start {node}"))
}
