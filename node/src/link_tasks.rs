//! Background tasks that pass replicated state to `linking`, and remote heartbeats to the leader.

use std::sync::Arc;
use std::time::Duration;

use spanmq_config::Config;
use spanmq_linking::{Heartbeat, Linking};
use spanmq_raft::{RaftNode, StateNotification};
use spanmq_state::Event;
use spanmq_supervisor::Supervisor;

use crate::query_kind::QueryKind;
use crate::wiring::links::owners::LinkOwners;
use crate::wiring::links::{self, LinkPort};

/// Minimum interval between two reads of the link list.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// Interval at which heartbeats of remote actors are reported to the leader (W-28).
const HEARTBEATS_PERIOD: Duration = Duration::from_secs(2);

/// Passes the replicated link list to `linking` whenever it changes. Once the first list is
/// applied, the messages that were held back during startup go into the link buffers.
pub(crate) fn follow_links(
    raft: &RaftNode,
    linking: &Arc<Linking>,
    port: Arc<LinkPort>,
    owners: Arc<LinkOwners>,
    config: &Config,
    supervisor: &Supervisor,
) {
    let (raft, linking) = (raft.clone(), linking.clone());
    let cluster: Arc<str> = config.cluster.name.as_str().into();
    supervisor.spawn("link list", move || {
        link_list(raft.clone(), linking.clone(), port.clone(), owners.clone(), cluster.clone())
    });
}

/// Notifies `linking` whenever a remote completes a handshake with any node of this cluster, and
/// whenever a setting changes.
pub(crate) fn follow_remotes(raft: &RaftNode, linking: &Arc<Linking>, supervisor: &Supervisor) {
    let (raft, linking) = (raft.clone(), linking.clone());
    supervisor.spawn("remotes", move || remotes(raft.clone(), linking.clone()));
}

async fn remotes(raft: RaftNode, linking: Arc<Linking>) {
    let mut events = raft.events(|event| matches!(event, Event::Remote { .. } | Event::Cluster));
    loop {
        linking.settings_changed();
        // Ignore missed handshakes: they only make a link reconnect early, and it retries after its
        // backoff anyway.
        let StateNotification::Events(events) = events.next().await else { continue };
        for event in events {
            if let Event::Remote { peer } = event {
                linking.remote_spoke(peer);
            }
        }
    }
}

async fn link_list(
    raft: RaftNode,
    linking: Arc<Linking>,
    port: Arc<LinkPort>,
    owners: Arc<LinkOwners>,
    cluster: Arc<str>,
) {
    let mut configured = raft.configured();
    let mut seen = None;
    let mut read = links::list::LinkList::default();
    loop {
        let found = {
            let state = raft.state();
            port.policy.follow_members(&state);
            let revisions: Vec<u64> = state.links().list().map(|l| l.revision).collect();
            let version = (state.links().revision(), revisions);
            (seen.as_ref() != Some(&version))
                .then(|| (read.of(state.links().list(), &cluster), version))
        };
        if let Some((entries, version)) = found {
            if entries.iter().any(|entry| entry.config.mqtt.is_some()) {
                // Require all of this cluster's routes to be in the replicated state, because MQTT
                // links read them there. Cluster links get them from the broker.
                raft.need_routes();
            }
            port.policy.follow_links(&entries);
            owners.follow_links(&entries);
            if seen.is_none() {
                #[cfg(feature = "testing")]
                let _ = spanmq_host::spawn_blocking(|| fail::fail_point!("links::list")).await;
                linking.begin(entries).await;
                port.open();
            } else {
                linking.configure(entries);
            }
            seen = Some(version);
        }
        // Debounce: a single change is handled immediately, and rapid changes are handled together.
        tokio::time::sleep(DEBOUNCE).await;
        if configured.changed().await.is_err() {
            return;
        }
    }
}

/// Periodically sends the heartbeats of all remote actors to the leader, in one batch.
pub(crate) fn report_heartbeats(
    raft: &RaftNode,
    linking: &Arc<Linking>,
    actor_ttl: Duration,
    supervisor: &Supervisor,
) {
    // Shorten the period for a short TTL, so that at least two reports reach the leader before a
    // remote actor would expire.
    let period = HEARTBEATS_PERIOD.min(actor_ttl / 6);
    let receiving = linking.clone();
    raft.peers().on_query(QueryKind::Heartbeats, move |_, body| {
        if let Ok(heartbeats) = serde_json::from_slice::<Vec<Heartbeat>>(&body) {
            receiving.heard(heartbeats);
        }
        async { Ok(bytes::Bytes::new()) }
    });
    let (raft, linking) = (raft.clone(), linking.clone());
    supervisor.spawn("heartbeats of remotes", move || {
        gather_heartbeats(raft.clone(), linking.clone(), period)
    });
}

async fn gather_heartbeats(raft: RaftNode, linking: Arc<Linking>, period: Duration) {
    loop {
        tokio::time::sleep(period).await;
        #[cfg(feature = "testing")]
        fail::fail_point!("heartbeats::gather");
        let heartbeats = linking.heartbeats();
        if heartbeats.is_empty() {
            continue;
        }
        if raft.is_leader() {
            linking.heard(heartbeats);
        } else if let Some(leader) = raft.status().leader {
            let body = serde_json::to_vec(&heartbeats).unwrap_or_default().into();
            let kind = QueryKind::Heartbeats;
            // Ignore a failure: the next heartbeat report arrives before the actors expire.
            let _ = raft.peers().query(leader, kind, body, HEARTBEATS_PERIOD).await;
        }
    }
}
