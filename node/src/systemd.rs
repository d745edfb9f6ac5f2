//! What systemd is told (`Type=notify`): that the node serves, that it ends, and, where a watchdog
//! is set, again and again that its threads still turn. Without `NOTIFY_SOCKET` nothing is sent.

use std::convert::Infallible;
use std::time::Duration;

use sd_notify::NotifyState;
use spanmq_raft::RaftNode;
use tokio::signal::unix::{SignalKind, signal};

/// Two signs of life fit into the time of the watchdog.
const SIGNS_PER_PERIOD: u32 = 2;

/// The node serves clients.
pub(crate) fn ready(status: &str) {
    tell(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// The node takes leave of its clients.
pub(crate) fn stopping() {
    tell(&[NotifyState::Stopping]);
}

/// Why the node ends, for `systemctl status`.
pub(crate) fn failed(reason: &str) {
    tell(&[NotifyState::Status(&reason.replace('\n', " "))]);
}

/// A node that waits for its cluster or for disk space is active in systemd's eyes, so it has to feed
/// the watchdog and survive `systemctl reload`.
pub(crate) async fn while_starting() -> Infallible {
    let _ignored = signal(SignalKind::hangup());
    let Some(pause) = watchdog_pause() else { return std::future::pending().await };
    loop {
        actix_rt::time::sleep(pause).await;
        tell(&[NotifyState::Watchdog]);
    }
}

fn watchdog_pause() -> Option<Duration> {
    Some((sd_notify::watchdog_enabled()? / SIGNS_PER_PERIOD).max(Duration::from_millis(1)))
}

/// Feeds the watchdog as long as the main thread, the adapters' runtime and the replicated state
/// answer; a node in which one of them hangs is restarted by systemd.
pub(crate) fn feed_watchdog(raft: RaftNode, runtime: tokio::runtime::Handle) {
    let Some(pause) = watchdog_pause() else { return };
    actix_rt::spawn(async move {
        loop {
            let raft = raft.clone();
            // Takes the lock of the state, which whoever hangs may hold.
            let turning = runtime.spawn(async move { raft.state().cluster().members().count() });
            match turning.await {
                Ok(_) => tell(&[NotifyState::Watchdog]),
                Err(error) => tracing::error!(%error, "the node no longer answers itself"),
            }
            actix_rt::time::sleep(pause).await;
        }
    });
}

fn tell(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "systemd cannot be told; see NOTIFY_SOCKET");
    }
}
