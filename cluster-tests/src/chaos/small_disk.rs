//! Small file systems for the nodes' data folders: tmpfs mounts in a private mount namespace, which
//! vanish with the suite.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The environment variable that marks the process as running inside the namespace.
const INSIDE: &str = "SPANMQ_CHAOS_MOUNTS";

/// Whether this process may mount small disks.
pub(super) fn is_possible() -> bool {
    env::var_os(INSIDE).is_some()
}

/// Re-executes this program in a new mount namespace. Returns if it is in one already, or if the
/// system allows none; runs then report small disks as left out.
pub fn enter_namespace() {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args((!nix::unistd::geteuid().is_root()).then_some("--map-root-user"));
        command.arg("--mount");
        command
    };
    if !is_possible()
        && unshare().arg("true").output().is_ok_and(|trial| trial.status.success())
        && let Ok(me) = env::current_exe()
    {
        let _ = unshare().arg(me).args(env::args_os().skip(1)).env(INSIDE, "1").exec();
    }
}

/// A mounted file system. Dropping it unmounts it.
pub(super) struct SmallDisk(PathBuf);

impl SmallDisk {
    pub(super) fn mount(dir: &Path, bytes: u64) -> anyhow::Result<Self> {
        fs::create_dir_all(dir)?;
        let options = format!("size={bytes},mode=700");
        let output = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &options, "tmpfs"])
            .arg(dir)
            .output()?;
        anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Self(dir.to_owned()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
