//! `--netns`: runs the whole suite in a private network namespace, where packet loss can be
//! injected and no other process uses a port.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::Context as _;

/// The environment variable that marks the process as running inside the namespace.
const INSIDE: &str = "SPANMQ_CHAOS_NETNS";
const NEEDED: [&str; 3] = ["unshare", "ip", "nft"];

/// Whether this process runs in the suite's private network namespace.
#[must_use]
pub fn inside() -> bool {
    env::var_os(INSIDE).is_some()
}

/// Re-executes this program in a new network namespace, and does not return if that succeeds.
/// Non-root users go through a user namespace, if the system allows it.
///
/// # Errors
/// If a required tool or permission is missing.
pub fn enter() -> anyhow::Result<()> {
    if inside() {
        return Ok(());
    }
    for tool in NEEDED {
        let there = Command::new(tool).arg("--version").output();
        let there = there.or_else(|_| Command::new(tool).arg("-V").output());
        there.with_context(|| {
            format!("--netns needs `{tool}` (packages util-linux, iproute2 and nftables)")
        })?;
    }
    let user = if nix::unistd::geteuid().is_root() { &[][..] } else { &["--map-root-user"][..] };
    let trial = Command::new("unshare").args(user).args(["--net", "true"]).output()?;
    anyhow::ensure!(
        trial.status.success(),
        "--netns needs root, or user namespaces that this system does not allow: {}",
        String::from_utf8_lossy(&trial.stderr).trim()
    );
    let error = Command::new("unshare")
        .args(user)
        .args(["--net", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\""])
        .arg(env::current_exe()?)
        .args(env::args_os().skip(1))
        .env(INSIDE, "1")
        .exec();
    Err(error).context("the network namespace cannot be entered")
}
