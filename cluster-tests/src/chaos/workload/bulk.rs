//! Publishes one large message to saturate the link, and records it in the run's history.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;

use super::peer::connect;
use crate::chaos::arena::Arena;
use crate::chaos::history::{Kind, Op};
use crate::client::Connect;
use crate::harness::within;

/// Publishes `bytes` at QoS 1 in `cluster`, trying one node after the other for at most `limit`.
pub(crate) fn publish_bulk(
    arena: &Arena,
    name: &str,
    cluster: &str,
    bytes: usize,
    limit: Duration,
) -> anyhow::Result<()> {
    let topic = format!("{}x/bulk", arena.plan.below);
    let mut attempts = arena.grid.in_cluster(cluster).into_iter().cycle().zip(1_u64..);
    within(limit, || {
        let (place, number) = attempts.next().context("the cluster has no node")?;
        let (mut client, _) =
            connect(arena, &Connect::new(name), place, false).context("no connection")?;
        let note = |kind, value| {
            arena.recorder.add(kind, name, Op::Publish, &topic, value, arena.name(place));
        };
        let payload = json!({"p": name, "s": number, "padding": "x".repeat(bytes)}).to_string();
        note(Kind::Invoke, json!({"s": number, "c": number, "qos": 1}));
        let code = client
            .publish(&topic, payload.as_bytes(), 1)
            .inspect_err(|_| note(Kind::Info, json!({"s": number})))?;
        note(if code < 0x80 { Kind::Ok } else { Kind::Fail }, json!({"s": number, "code": code}));
        ensure!(code < 0x80, "refused with {code:#x}");
        Ok(())
    })
}
