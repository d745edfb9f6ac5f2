//! Startup checks of the build and the machine: ports, memory and file ownership. Each problem is
//! reported in one line, with its remedy.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::errno::Errno;
use spanmq_config::Config;

/// The node warns at startup below this much memory, about twice what an idle node uses.
const MEMORY_MIN_MIB: u64 = 64;

/// Tries every port before the data folder is opened, so that a node which cannot serve neither
/// bootstraps nor joins a cluster.
///
/// # Errors
/// The first port that is in use, with its setting.
pub(crate) fn ports(config: &Config) -> anyhow::Result<()> {
    let lock = File::open(config.node.data_dir.join("raft").join("lock"));
    if lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock))) {
        // Skip the port check: another process already runs this node, and the error from opening
        // the locked data folder says so more clearly.
        return Ok(());
    }
    let api = &config.dashboard.listeners;
    let https = api.https.as_ref().filter(|https| https.enable);
    let others = [
        Some(("cluster.listen", config.cluster.listen.0)),
        api.http.enable.then_some(("dashboard.listeners.http.bind", api.http.bind.0)),
        https.and_then(|https| Some(("dashboard.listeners.https.bind", https.bind?.0))),
    ];
    let others = others.into_iter().flatten().map(|(key, address)| (key.to_owned(), address));
    let mqtt = config.listeners.enabled().map(|listener| {
        (format!("listeners.{}.{}.bind", listener.kind.as_str(), listener.name), listener.bind.0)
    });
    for (key, address) in mqtt.chain(others).filter(|(_, address)| address.port() != 0) {
        if let Err(error) = TcpListener::bind(address)
            && error.kind() == ErrorKind::AddrInUse
        {
            anyhow::bail!(
                "cannot listen on {address}: {error}; stop the program that has the port \
                 (`ss -ltnp` names it), or change `{key}`"
            );
        }
    }
    Ok(())
}

/// Warns at startup if this is a debug build, which is several times slower than a release build.
pub(crate) fn build() {
    if cfg!(debug_assertions) {
        tracing::warn!(
            "this is a debug build for the demo and the tests; do not measure or deploy it, but \
             build with `cargo build --release`"
        );
    }
}

/// Warns at startup about low memory, because a process that is killed for lack of memory cannot
/// log the cause.
pub(crate) fn memory() {
    let available = crate::process::available_memory();
    if let Some(mib) = available.map(|bytes| bytes >> 20).filter(|mib| *mib < MEMORY_MIN_MIB) {
        tracing::error!(
            "too little memory: {mib} MiB are available, and below {MEMORY_MIN_MIB} MiB the node may \
             refuse clients or be killed; raise MemoryMax= or the container's limit, or add memory"
        );
    }
}

/// Adds advice to a startup error if permission was denied for a file in the data folder.
pub(crate) fn advise(error: anyhow::Error, data_dir: &Path) -> anyhow::Error {
    // Match on the text, because errors from other threads arrive as strings.
    let text = format!("{error:#}");
    let missing = !data_dir.exists();
    let ours = missing || text.contains(&*data_dir.join("").to_string_lossy());
    if !ours || !text.contains(Errno::EACCES.desc()) {
        return error;
    }
    let user = fs::metadata("/proc/self")
        .map_or("USER".to_owned(), |own| format!("{}:{}", own.uid(), own.gid()));
    if missing {
        return anyhow::anyhow!("{text}; create it for user {user}, or choose another --data-dir");
    }
    anyhow::anyhow!(
        "{text}; if the data belongs to another user, give it to the one that runs the node: \
         `chown -R {user} {}`",
        data_dir.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_permission_errors_in_the_data_folder_get_chown_advice() {
        let advised =
            |text: &'static str| advise(anyhow::anyhow!(text), Path::new(".")).to_string();
        assert!(advised("cannot create ./raft: Permission denied").contains("chown -R"));
        assert!(!advised("cannot listen on 0.0.0.0:80: Permission denied").contains("chown"));
        assert!(!advised("./raft/identity is damaged").contains("chown"));
        let missing = advise(anyhow::anyhow!("Permission denied"), Path::new("no/such/folder"));
        assert!(missing.to_string().contains("create it for user"));
    }
}
