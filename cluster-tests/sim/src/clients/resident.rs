//! A client that stays with one node, however long that takes to answer. It checks that a node that is
//! cut off acknowledges nothing, and disconnects its clients in time.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::ensure;
use spanmq_test_client::{Connect, Packet, Version, framed, publish};
use tokio::time::{Instant, sleep, sleep_until};

use super::Clients;
use super::connection::{Connection, PUBACK};
use crate::history::now_us;
use crate::plan::Machine;

/// Nobody subscribes to it, so its messages need no copies.
const TOPIC: &[u8] = b"local/resident";
const PINGREQ: u8 = 0xc0;
const PAUSE: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// A node keeps its lease for at most this long after a cut.
const LEASE_US: u64 = 3_000_000;
/// How late a node may disconnect its clients, after its lease and `cluster.lost_after` have ended.
const DISCONNECT_LAG_US: u64 = 2_000_000;

pub(super) async fn run(all: Rc<Clients>, node: Machine, lost_after: Duration) {
    let name = format!("resident-{node}");
    loop {
        sleep(PAUSE).await;
        if let Ok((connection, _)) = Connection::open(node, &Connect::new(&name)).await
            && let Err(why) = serve(&all, connection, node, lost_after).await
        {
            tracing::info!(client = name, %why, "disconnected");
        }
    }
}

async fn serve(
    all: &Clients,
    mut connection: Connection,
    node: Machine,
    lost_after: Duration,
) -> anyhow::Result<()> {
    let kept_max_us = LEASE_US + lost_after.as_micros() as u64 + DISCONNECT_LAG_US;
    let is_isolated_since = |since_us| all.history.borrow().is_isolated_since(node, since_us);
    let (mut sent_us, mut last_id) = (BTreeMap::new(), 0);
    let (mut next_at, mut heard_at) = (Instant::now(), Instant::now());
    loop {
        let packet = tokio::select! {
            packet = connection.next() => packet?,
            () = sleep_until(next_at) => {
                ensure!(heard_at.elapsed() < SILENCE_MAX, "the node does not answer");
                (next_at, last_id) = (next_at + PAUSE, last_id + 1);
                sent_us.insert(last_id, now_us());
                let message = publish(Version::V5, 0x32, TOPIC, Some(last_id), &[], b"");
                connection.send(&[framed(PINGREQ, &[]), message].concat()).await?;
                continue;
            }
        };
        heard_at = Instant::now();
        let problem = match packet {
            Packet::Ack { kind: PUBACK, id, code, .. } => {
                let at_us = sent_us.remove(&id).filter(|_| code < 0x80);
                let is_false =
                    at_us.is_some_and(|it| is_isolated_since(it.saturating_sub(LEASE_US)));
                is_false.then_some("has acknowledged a message")
            }
            _ => {
                is_isolated_since(now_us().saturating_sub(kept_max_us)).then_some("keeps a client")
            }
        };
        if let Some(problem) = problem {
            all.history.borrow_mut().fail(format!("n{node} is cut off, and {problem}"));
        }
    }
}
