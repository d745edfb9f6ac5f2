//! Grants portions to the connections over which messages enter this cluster, and makes them wait
//! for subscribers on any node (decision 56). `Intake` decides when and for how long.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use crate::context::Common;
use crate::nodes::{self, Kind};
use crate::ports::Ports;
use crate::sources::Source;

/// Minimum and maximum pause before asking whether a subscriber is behind. The first pause lets the
/// last portion reach the subscribers, and it doubles while one is behind. Steady traffic skips it.
const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(64));
/// A node that does not answer within this time counts as keeping up.
const ASK_LIMIT: Duration = Duration::from_millis(500);
/// Such a node is not asked again for this long, so that it does not slow down every portion.
const SKIP_PERIOD: Duration = Duration::from_secs(10);

/// Grants the portions of one connection.
pub struct Pacer {
    common: Common,
    source: Arc<Source>,
    granted_at: Mutex<Instant>,
}

impl Pacer {
    /// Creates the pacer for a new connection of `source`.
    pub(crate) fn new(common: &Common, source: &str) -> Self {
        let source = common.registry.sources.connect(source);
        Self { common: common.clone(), source, granted_at: Instant::now().into() }
    }

    /// Waits until the connection may deliver more messages, and returns how many. `taken` is the
    /// number that it has delivered since the last call.
    pub async fn next_portion(&self, taken: usize) -> usize {
        let Source { intake, turn, .. } = &*self.source;
        let (asked_at, since) = (Instant::now(), *self.granted_at.lock());
        let _turn = turn.lock().await;
        let deadline = intake.lock().requested(Instant::now(), taken);
        let mut pause = (!intake.lock().is_steady(asked_at, since)).then_some(PAUSES.0);
        while let Some(deadline) = deadline {
            if let Some(pause) = pause {
                tokio::time::sleep_until(deadline.min(Instant::now() + pause).into()).await;
            }
            if !self.is_behind().await {
                break;
            }
            intake.lock().is_behind(Instant::now());
            if Instant::now() >= deadline {
                break;
            }
            pause = Some(pause.map_or(PAUSES.0, |pause| PAUSES.1.min(pause * 2)));
        }
        let now = Instant::now();
        *self.granted_at.lock() = now;
        intake.lock().grant(now, taken, since)
    }

    /// Whether a subscriber on any node is behind on the source's messages.
    async fn is_behind(&self) -> bool {
        let (Ports { publish, cluster, .. }, name) = (&self.common.ports, &self.source.name);
        let mut others = nodes::others(&self.common);
        {
            let mut silent = self.common.registry.sources.silent.lock();
            silent.retain(|_, at| at.elapsed() < SKIP_PERIOD);
            others.retain(|node| !silent.contains_key(node));
        }
        if publish.is_behind(name.clone()).await {
            return true;
        }
        let ask = |node| async move {
            let answer = cluster.ask(node, nodes::request(Kind::IsBehind, name, []), ASK_LIMIT);
            let answer = answer.await;
            if answer.is_none() {
                self.common.registry.sources.silent.lock().insert(node, Instant::now());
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
