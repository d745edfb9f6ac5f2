//! Grants portions to the connections over which messages enter this cluster, and makes them wait
//! for subscribers on any node (decision 56). [`Intake`] decides when and for how long.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use spanmq_link_protocol::mqtt::Intake;
use spanmq_state::NodeId;

use crate::nodes::{self, Kind};
use crate::ports::Ports;

/// Minimum and maximum pause before asking whether a subscriber is behind. The first pause lets the
/// last portion reach the subscribers, and it doubles while one is behind.
const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(64));
/// A node that does not answer within this time counts as keeping up.
const ASK_LIMIT: Duration = Duration::from_millis(500);
/// Such a node is not asked again for this long, so that it does not slow down every portion.
const SKIP_PERIOD: Duration = Duration::from_secs(10);
/// At this number of known sources, those without a connection are forgotten.
const SOURCES_MAX: usize = 16_384;

/// The sources that have sent messages to this node, by link name or by a bridge's client ID.
#[derive(Default)]
pub(crate) struct Sources {
    by_name: Mutex<HashMap<Arc<str>, Arc<Source>>>,
    /// The nodes that failed to answer, each with the time of the failure.
    silent: Mutex<HashMap<NodeId, Instant>>,
}

struct Source {
    name: Arc<str>,
    intake: Mutex<Intake>,
    /// Serves the source's connections in the order in which they asked.
    turn: tokio::sync::Mutex<()>,
}

/// Grants the portions of one connection.
pub struct Pacer {
    sources: Arc<Sources>,
    source: Arc<Source>,
    ports: Ports,
    node_id: NodeId,
    granted_at: Mutex<Instant>,
}

impl Sources {
    /// Registers a new connection of the source `name`, on the node `node_id`.
    pub(crate) fn connect(self: &Arc<Self>, name: &str, ports: &Ports, node_id: NodeId) -> Pacer {
        let (now, mut by_name) = (Instant::now(), self.by_name.lock());
        if by_name.len() >= SOURCES_MAX {
            by_name.retain(|_, source| Arc::strong_count(source) > 1);
        }
        let new = |name: &Arc<str>| {
            let (intake, turn) = (Intake::new(now).into(), tokio::sync::Mutex::new(()));
            Arc::new(Source { name: name.clone(), intake, turn })
        };
        let source = by_name.entry(name.into()).or_insert_with_key(new).clone();
        source.intake.lock().connected(now);
        let (sources, ports) = (self.clone(), ports.clone());
        Pacer { sources, source, ports, node_id, granted_at: now.into() }
    }

    /// Records how many messages a source has reported as waiting.
    pub(crate) fn reported(&self, name: &str, messages: u64) {
        if let Some(source) = self.by_name.lock().get(name) {
            source.intake.lock().reported(Instant::now(), messages);
        }
    }
}

impl Pacer {
    /// Waits until the connection may deliver more messages, and returns how many. `taken` is the
    /// number that it has delivered since the last call.
    pub async fn next_portion(&self, taken: usize) -> usize {
        let Source { intake, turn, .. } = &*self.source;
        let _turn = turn.lock().await;
        let (deadline, mut pause) = (intake.lock().requested(Instant::now(), taken), PAUSES.0);
        while let Some(deadline) = deadline {
            tokio::time::sleep_until(deadline.min(Instant::now() + pause).into()).await;
            if !self.is_behind().await {
                break;
            }
            intake.lock().is_behind(Instant::now());
            if Instant::now() >= deadline {
                break;
            }
            pause = PAUSES.1.min(pause * 2);
        }
        let now = Instant::now();
        let since = std::mem::replace(&mut *self.granted_at.lock(), now);
        intake.lock().grant(now, taken, since)
    }

    /// Whether a subscriber on any node is behind on the source's messages.
    async fn is_behind(&self) -> bool {
        let (Ports { publish, cluster, .. }, name) = (&self.ports, &self.source.name);
        let mut others: Vec<_> = cluster.get(|it| it.cluster().members().map(|it| it.id).collect());
        {
            let mut silent = self.sources.silent.lock();
            silent.retain(|_, at| at.elapsed() < SKIP_PERIOD);
            others.retain(|node| *node != self.node_id && !silent.contains_key(node));
        }
        if publish.is_behind(name.clone()).await {
            return true;
        }
        let ask = |node| async move {
            let answer = cluster.ask(node, nodes::request(Kind::IsBehind, name, []), ASK_LIMIT);
            let answer = answer.await;
            if answer.is_none() {
                self.sources.silent.lock().insert(node, Instant::now());
            }
            answer.and_then(|it| nodes::parse(&it)) == Some(true)
        };
        let answers: FuturesUnordered<_> = others.into_iter().map(ask).collect();
        answers.any(std::future::ready).await
    }
}

impl Drop for Pacer {
    /// Counts the time since the last portion, so that the usual rate of an idle source is known.
    fn drop(&mut self) {
        self.source.intake.lock().count(Instant::now(), 0);
    }
}
