//! Finds and runs the external packaging tools.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use crate::root;

pub(crate) const ADVICE: &str =
    "`bash deploy/package/tools all` installs the tools (Debian 12, as root)";

/// The folder into which `deploy/package/tools` installs the tools.
pub(crate) fn folder() -> PathBuf {
    root().join(std::env::var_os("CI_TOOLS_DIR").unwrap_or_else(|| "target/ci-tools".into()))
}

/// A command for the tool `name`, taken from [`folder`] if it is there, and otherwise from `PATH`.
pub(crate) fn find(name: &str) -> Command {
    let own = folder().join("bin").join(name);
    Command::new(if own.exists() { own } else { name.into() })
}

/// Runs a command, and returns what it printed.
pub(crate) fn output(command: &mut Command) -> anyhow::Result<String> {
    let ran = command.stderr(Stdio::inherit()).output();
    let ran = ran.with_context(|| format!("cannot start {}", command.get_program().display()))?;
    ensure!(ran.status.success(), "`{command:?}` failed: {}", ran.status);
    Ok(String::from_utf8(ran.stdout)?)
}
