//! Gives the TLS listeners the cluster's self-signed certificates (decisions 59 and 69).
//!
//! The first node that needs one creates it, and stores it in the replicated state. A restore or a
//! rotation changes it there, and the listeners follow.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spanmq_config::Config;
use spanmq_link_protocol::backoff::PAUSE_MAX;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_sites::{Invitee, SelfSigned, Site};
use spanmq_state::{Command, State};
use spanmq_supervisor::{Supervisor, next_tick};
use spanmq_tls::ClusterCertificates;

const PERIOD: Duration = Duration::from_millis(500);

/// The certificates that this process serves.
pub(crate) static SERVED: LazyLock<Arc<ClusterCertificates>> = LazyLock::new(Arc::default);

/// The logins that trust none of those certificates, with their last attempt and their invitation's date.
static LOCKED_OUT: Mutex<BTreeMap<String, (Instant, u64)>> = Mutex::new(BTreeMap::new());

/// Serves the stored certificates. If a listener needs one and there is none, waits for a quorum.
///
/// # Errors
/// The certificate cannot be created.
pub(crate) async fn install(raft: &RaftNode, config: &Config) -> anyhow::Result<()> {
    let is_needed =
        config.listeners.enabled().any(|it| it.tls.is_some_and(|it| it.is_self_signed()));
    while is_needed && !create(raft).await? {
        tokio::time::sleep(PERIOD).await;
    }
    serve(&raft.state());
    // Version 0.4.0 kept a copy of the key here, which a rotation must not leave behind.
    let _ = std::fs::remove_dir_all(config.node.data_dir.join("self-signed"));
    Ok(())
}

/// Follows the stored certificates until the node stops, and creates one if a reload needs it.
pub(crate) fn follow(raft: &RaftNode, broker: &BrokerHandle, supervisor: &Supervisor) {
    let parts = (raft.clone(), broker.clone());
    supervisor.spawn("self-signed certificates", move || run(parts.0.clone(), parts.1.clone()));
}

async fn run(raft: RaftNode, broker: BrokerHandle) {
    let (mut served, mut configured) = (None, raft.configured());
    loop {
        let mut all = broker.listeners().filter_map(|(it, _)| it.transport.tls().cloned());
        if SelfSigned::revision(&raft.state()).is_none()
            && all.any(|tls| tls.files.certificate.is_none())
            && let Err(error) = create(&raft).await
        {
            tracing::error!(%error, "cannot create the cluster's self-signed certificate");
        }
        let revision = SelfSigned::revision(&raft.state());
        if std::mem::replace(&mut served, revision) != revision {
            serve(&raft.state());
            LOCKED_OUT.lock().clear();
        }
        note_locked_out(&raft);
        // An invitation can name a certificate as soon as it is stored, so follow the state closely.
        tokio::select! {
            Ok(()) = configured.changed() => {}
            () = next_tick(PERIOD) => {}
        }
    }
}

/// Stores a certificate unless there is one. Returns whether there is one now.
async fn create(raft: &RaftNode) -> anyhow::Result<bool> {
    if SelfSigned::revision(&raft.state()).is_none() {
        let command = Command::Access(SelfSigned::generate()?.put(None));
        if let Err(error) = raft.propose(vec![command]).await {
            tracing::warn!(%error, "cannot store the cluster's self-signed certificate yet; retrying");
        }
    }
    Ok(SelfSigned::revision(&raft.state()).is_some())
}

fn serve(state: &State) {
    let Some(stored) = SelfSigned::find(state) else { return };
    if let Err(error) = SERVED.set(stored.pairs()) {
        tracing::error!(%error, "the cluster's self-signed certificate cannot be used");
    }
}

fn note_locked_out(raft: &RaftNode) {
    let (mut all, new) = (LOCKED_OUT.lock(), SERVED.take_locked_out());
    if all.is_empty() && new.is_empty() {
        return;
    }
    let state = State::clone(&raft.state());
    let issued_ms = |login: &str| {
        let (invitee, name) = Invitee::of_login(login).filter(|it| it.0.login(it.1) == login)?;
        Some(Site::of(&state, invitee, name)?.issued_ms)
    };
    all.extend(new.iter().filter_map(|it| Some((it.clone(), (Instant::now(), issued_ms(it)?)))));
    all.retain(|login, (at, ms)| at.elapsed() < 2 * PAUSE_MAX && issued_ms(login) == Some(*ms));
}

/// The invited sites and clusters that cannot connect, because they trust another certificate.
pub(crate) fn locked_out() -> Vec<String> {
    let all = LOCKED_OUT.lock();
    let names = all.keys().filter_map(|login| Some(Invitee::of_login(login)?.1));
    Vec::from_iter((!all.is_empty()).then(|| spanmq_sites::some_names(names)))
}
