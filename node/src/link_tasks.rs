//! The tasks that keep linking in step with the replicated state and with the leader.

use std::sync::Arc;
use std::time::Duration;

use spanmq_config::Config;
use spanmq_linking::{Heartbeat, Linking};
use spanmq_raft::{Heard, RaftNode};
use spanmq_state::Event;
use spanmq_supervisor::Supervisor;

use crate::watch;
use crate::wiring::links::{self, LinkPort};

/// Heartbeats of remote actors are reported to the leader so often (W-28).
const HEARTBEATS_PERIOD: Duration = Duration::from_secs(2);
/// Kind of heartbeat reports on the query stream.
const HEARTBEATS: u16 = spanmq_raft::APPLICATION_KINDS + 3;

/// Hands the replicated link list to linking whenever it has changed; after the first one, what
/// clients have published meanwhile goes into the buffers of its links.
pub(crate) fn follow_links(
    raft: &RaftNode,
    linking: &Arc<Linking>,
    port: Arc<LinkPort>,
    config: &Config,
    supervisor: &Supervisor,
) {
    let (raft, linking) = (raft.clone(), linking.clone());
    let cluster: Arc<str> = config.cluster.name.as_str().into();
    supervisor.spawn("link list", move || {
        link_list(raft.clone(), linking.clone(), port.clone(), cluster.clone())
    });
}

/// Tells linking of remotes that introduce themselves, to whichever node.
pub(crate) fn follow_remotes(raft: &RaftNode, linking: &Arc<Linking>, supervisor: &Supervisor) {
    let (raft, linking) = (raft.clone(), linking.clone());
    supervisor.spawn("remotes", move || remotes(raft.clone(), linking.clone()));
}

async fn remotes(raft: RaftNode, linking: Arc<Linking>) {
    let mut events = raft.events(|event| matches!(event, Event::Remote { .. }));
    loop {
        // Who was missed is tried again after its pause.
        let Heard::Events(events) = events.next().await else { continue };
        for event in events {
            if let Event::Remote { peer } = event {
                linking.remote_spoke(peer);
            }
        }
    }
}

async fn link_list(raft: RaftNode, linking: Arc<Linking>, port: Arc<LinkPort>, cluster: Arc<str>) {
    let mut applied = raft.applied();
    let mut seen = None;
    let mut read = links::list::LinkList::default();
    loop {
        let found = {
            let state = raft.state();
            port.policy.follow_level(&state);
            let revisions: Vec<u64> = state.links().list().map(|l| l.revision).collect();
            let version = (state.links().revision(), revisions);
            (seen.as_ref() != Some(&version))
                .then(|| (read.of(state.links().list(), &cluster), version))
        };
        if let Some((entries, version)) = found {
            if entries.iter().any(|entry| entry.config.mqtt.is_some()) {
                // An MQTT link subscribes to what the state has; a cluster link asks the broker.
                raft.need_routes();
            }
            port.policy.follow_links(&entries);
            if seen.is_none() {
                #[cfg(feature = "testing")]
                let _ = tokio::task::spawn_blocking(|| fail::fail_point!("links::list")).await;
                linking.begin(entries).await;
                port.open();
            } else {
                linking.configure(entries);
            }
            seen = Some(version);
        }
        // One change is seen at once; of many in a row, one look sees them all.
        tokio::time::sleep(watch::DEBOUNCE).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Sends what was heard of remote actors to the leader, all actors together.
pub(crate) fn report_heartbeats(
    raft: &RaftNode,
    linking: &Arc<Linking>,
    actor_ttl: Duration,
    supervisor: &Supervisor,
) {
    // Two reports must fit between a heartbeat and the end of the actor's time.
    let period = HEARTBEATS_PERIOD.min(actor_ttl / 6);
    let receiving = linking.clone();
    raft.peers().on_query(HEARTBEATS, move |_, body| {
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
            // Lost reports are made up for by the next ones.
            let _ = raft.peers().query(leader, HEARTBEATS, body, HEARTBEATS_PERIOD).await;
        }
    }
}
