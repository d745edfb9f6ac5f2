//! Programs that make packages.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use crate::root;

pub(crate) const ADVICE: &str =
    "`bash deploy/package/tools all` installs the tools (Debian 12, as root)";

/// Where `deploy/package/tools` puts them.
pub(crate) fn folder() -> PathBuf {
    root().join(std::env::var_os("CI_TOOLS_DIR").unwrap_or_else(|| "target/ci-tools".into()))
}

/// From [`folder`], else from `PATH`.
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
