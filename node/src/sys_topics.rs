//! Publishes this node's `$SYS` statistics, and fetches the `$SYS` values of its peers for the clients
//! that they relay here (decision 43).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_state::NodeId;
use spanmq_supervisor::{Supervisor, next_tick, ticker};
use tokio::task::JoinSet;

use crate::query_kind::QueryKind;

/// Interval at which each peer is asked for new values.
const FETCH_PERIOD: Duration = Duration::from_millis(500);
/// For how many such intervals a peer without new values holds its answer.
const HELD_PERIODS: usize = 6;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts the tasks, which run until the node stops.
pub(crate) fn start(raft: &RaftNode, broker: &BrokerHandle, supervisor: &Supervisor) {
    let asked = broker.clone();
    raft.peers().on_query(QueryKind::SysValues, move |_, body| {
        let (broker, known) = (asked.clone(), serde_json::from_slice(&body).unwrap_or_default());
        async move {
            let mut values = broker.sys_values(known);
            for _ in 0..HELD_PERIODS {
                if values.is_some() {
                    break;
                }
                next_tick(FETCH_PERIOD).await;
                values = broker.sys_values(known);
            }
            Ok(serde_json::to_vec(&values).unwrap_or_default().into())
        }
    });
    if !broker.sys_interval().is_zero() {
        let broker = broker.clone();
        supervisor.spawn("$SYS statistics", move || publish(broker.clone()));
    }
    let (raft, broker) = (raft.clone(), broker.clone());
    supervisor.spawn("$SYS values of peers", move || follow_peers(raft.clone(), broker.clone()));
}

async fn publish(broker: BrokerHandle) {
    let mut ticks = ticker(broker.sys_interval());
    loop {
        ticks.tick().await;
        broker.publish_statistics();
    }
}

/// Keeps at most one query open for each peer, so that a silent one delays no other.
async fn follow_peers(raft: RaftNode, broker: BrokerHandle) {
    let (mut ticks, mut queries, mut asked) =
        (ticker(FETCH_PERIOD), JoinSet::new(), HashSet::new());
    loop {
        ticks.tick().await;
        while let Some(Ok(peer)) = queries.try_join_next() {
            asked.remove(&peer);
        }
        let (ids, names) = peers(&raft);
        broker.set_sys_peers(&names);
        for (peer, name) in ids.into_iter().zip(names).filter(|(peer, _)| asked.insert(*peer)) {
            queries.spawn(fetch(raft.clone(), broker.clone(), peer, name));
        }
    }
}

fn peers(raft: &RaftNode) -> (Vec<NodeId>, Vec<Arc<str>>) {
    let (me, state) = (raft.id(), raft.state());
    state.cluster().members().filter(|it| it.id != me).map(|it| (it.id, it.name.clone())).unzip()
}

/// Returns `peer`. After a failure, the next query fetches the same values.
async fn fetch(raft: RaftNode, broker: BrokerHandle, peer: NodeId, name: Arc<str>) -> NodeId {
    let known = serde_json::to_vec(&broker.sys_version_of(&name)).unwrap_or_default();
    if let Ok(body) =
        raft.peers().query(peer, QueryKind::SysValues, known.into(), FETCH_TIMEOUT).await
        && let Ok(Some(values)) = serde_json::from_slice(&body)
    {
        broker.publish_sys_of(&name, values);
    }
    peer
}
