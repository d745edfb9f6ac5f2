//! Injects faults into the link between the clusters (N16), and limits the bandwidth of all links
//! (N6).

use std::collections::HashSet;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{Act, BACK_LIMIT, PROCESSES, details, result_text};
use crate::chaos::grid::Hop;
use crate::chaos::history::{Kind, Op, Outcome, operations, phase};
use crate::chaos::observer::links_run;
use crate::chaos::plan::{LinkFault, LinkKind};
use crate::chaos::wait::crossed;
use crate::chaos::workload::publish_bulk;
use crate::harness::{Fault, Rest, RestResponse, within};

/// Timeout for a link change. The response comes only after the link's status has settled.
const REST_LIMIT: Duration = Duration::from_secs(12);
/// Maximum size of the message that saturates a limited link. Below the default
/// `mqtt.max_packet_size`.
const BULK_BYTES_MAX: u64 = 1_000_000;

/// What a change of the link does to its messages.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Delays,
    /// The link keeps its backlog, but takes no new messages.
    TakesNothing,
    /// It also loses its backlog.
    Discards,
}

impl Act<'_> {
    /// Limits the bandwidth of all links, and sends one message each way, sized so that its
    /// transfer takes 90 % of the fault's duration.
    pub(super) fn bandwidth(&self, bytes_per_s: u32) {
        let grid = &self.arena.grid;
        let links = |hop: Hop| matches!(hop, Hop::Link { .. });
        let before = grid.effect(links);
        self.begin(&[]);
        let begun = Instant::now();
        grid.apply(self.number, Fault::bandwidth(bytes_per_s), links);
        let capacity = u64::from(bytes_per_s).saturating_mul(self.step.for_ms) / 1_000;
        let bytes = usize::try_from(BULK_BYTES_MAX.min(capacity / 10 * 9)).unwrap_or(0);
        let sent = ["a", "b"].into_iter().try_for_each(|cluster| {
            let name = format!("bulk-{cluster}-{}", self.number);
            publish_bulk(self.arena, &name, cluster, bytes, BACK_LIMIT)
        });
        thread::sleep(self.time.saturating_sub(begun.elapsed()));
        grid.lift(self.number);
        let after = grid.effect(links);
        let effective = sent.is_ok() && after.paced > before.paced;
        let mut details = details(before, after);
        details["bulk_sent"] = json!(result_text(sent.map_err(|error| format!("{error:#}"))));
        self.end(effective, details);
    }

    pub(super) fn link(&self, what: LinkFault) {
        let grid = &self.arena.grid;
        let (Some(link), Some(remote)) = (&grid.link, grid.in_cluster("b").first().copied()) else {
            self.begin(&[]);
            return self.end(false, json!("the plan has no remote cluster"));
        };
        // The few connections of an MQTT link or of a smaller cluster may lead to any remote node, so
        // apply the fault to the proxies of all.
        let plan = &self.arena.plan;
        let hits_all = plan.link != LinkKind::Cluster || plan.nodes < plan.remote_nodes;
        let to_remote = move |hop: Hop| matches!(hop, Hop::Link { to } if hits_all || to == remote);
        let path = &link.path;
        match what {
            LinkFault::Silent => self.through(&[], Fault::partition(), to_remote),
            LinkFault::Reset => self.through(&[], Fault::reset(), to_remote),
            LinkFault::RemoteRestarts => {
                let _turn = PROCESSES.lock();
                self.begin(&[remote]);
                grid.node(remote).kill();
                thread::sleep(self.time);
                let back = self.start(remote);
                self.end(back.is_ok(), json!({"back": result_text(back)}));
            }
            LinkFault::Paused => self.changed(Effect::Delays, &|rest, back| {
                let verb = if back { "resume" } else { "pause" };
                rest.post(&format!("{path}/{verb}"), &Value::Null)
            }),
            LinkFault::Edited => self.changed(Effect::Delays, &|rest, back| {
                let mut settings = link.settings.clone();
                if !back {
                    (settings["pool_size"], settings["max_inflight"]) = (json!(3), json!(7));
                }
                rest.put(path, &settings)
            }),
            LinkFault::Disabled => self.changed(Effect::TakesNothing, &|rest, back| {
                let mut settings = link.settings.clone();
                settings["enable"] = json!(back);
                rest.put(path, &settings)
            }),
            LinkFault::RemoteDisabled => self.changed(Effect::TakesNothing, &|_, back| {
                let (rest, path) = (grid.direct(remote, REST_LIMIT), "/cluster/links/link/a");
                let mut settings = rest.get(path)?.expect(200)?;
                settings["enable"] = json!(back);
                rest.put(path, &settings)
            }),
            LinkFault::Recreated => self.changed(Effect::Discards, &|rest, back| match back {
                true => link.create(rest),
                false => rest.delete(path),
            }),
        }
    }

    /// Changes the link for the duration of the fault, then reverts the change. If the change
    /// discards buffered messages, this first waits for all earlier messages to arrive. If the
    /// link takes no messages meanwhile, the fault ends only when messages cross it again.
    fn changed(
        &self,
        effect: Effect,
        change: &dyn Fn(&Rest, bool) -> anyhow::Result<RestResponse>,
    ) {
        self.begin(&[]);
        let begun = Instant::now();
        let play = || -> anyhow::Result<()> {
            if effect == Effect::Discards {
                let kind = self.arena.plan.link;
                for (from, to) in kind.halves() {
                    self.emptied(from, to, begun)?;
                    if kind != LinkKind::Cluster {
                        self.fetched(from, to)?;
                    }
                }
            }
            self.ask(|rest| change(rest, false))?;
            thread::sleep(self.time);
            self.ask(|rest| change(rest, true))?;
            let (_, before) = self.arena.recorder.count(Kind::Recv, 0);
            match effect {
                Effect::Delays => Ok(()),
                _ => crossed(self.arena, before, || links_run(self.arena)),
            }
        };
        let played = play().map_err(|error| format!("{error:#}"));
        self.end(played.is_ok(), json!({"changed": result_text(played)}));
    }

    /// Waits until the link's buffers hold no message older than `since`.
    fn emptied(&self, cluster: &str, link: &str, since: Instant) -> anyhow::Result<()> {
        let grid = &self.arena.grid;
        let place = grid.in_cluster(cluster)[0];
        within(BACK_LIMIT, || {
            let new_ms = since.elapsed().as_millis();
            let path = format!("/cluster/links/link/{link}/metrics");
            let report = grid.direct(place, REST_LIMIT).get(&path)?.expect(200)?;
            let nodes = report["node_metrics"].as_array().cloned().unwrap_or_default();
            anyhow::ensure!(nodes.iter().all(|node| node["reason"].is_null()), "{report}");
            let lag_ms = report["metrics"]["buffer"]["lag_ms"].as_u64().unwrap_or(0);
            anyhow::ensure!(u128::from(lag_ms) < new_ms, "the link lags by {lag_ms} ms");
            Ok(())
        })
    }

    /// Waits until `cluster` has received all messages that `remote` has acknowledged to its
    /// publishers so far. Until then they wait in the MQTT link's session at `remote`, which is
    /// deleted with the link.
    fn fetched(&self, cluster: &str, remote: &str) -> anyhow::Result<()> {
        let (publishers, subscriber) = (format!("link-{remote}-"), format!("link-{cluster}-s0"));
        let history = self.arena.recorder.history();
        let acknowledged = operations(&history).into_iter().filter(|publish| {
            publish.outcome == Outcome::Ok
                && publish.invoke.op == Op::Publish
                && publish.invoke.proc.starts_with(&publishers)
                && publish.invoke.number("qos") > 0
                && phase(&history, "load").is_some_and(|load| load <= publish.start_us())
        });
        let mut missing: HashSet<(String, u64)> =
            acknowledged.map(|o| (o.invoke.proc.clone(), o.invoke.number("s"))).collect();
        within(BACK_LIMIT, || {
            for event in self.arena.recorder.history() {
                if event.kind == Kind::Recv && event.proc == subscriber {
                    let publisher = event.value["p"].as_str().unwrap_or_default();
                    missing.remove(&(publisher.to_owned(), event.number("s")));
                }
            }
            anyhow::ensure!(missing.is_empty(), "{} messages have not crossed", missing.len());
            Ok(())
        })
    }

    /// Sends the change to each node in turn, until one has applied it or finds it already applied.
    fn ask(&self, change: impl Fn(&Rest) -> anyhow::Result<RestResponse>) -> anyhow::Result<()> {
        let grid = &self.arena.grid;
        let (dialing, _) = self.arena.plan.link.halves()[0];
        let mut places = grid.in_cluster(dialing).into_iter().cycle();
        within(BACK_LIMIT, || {
            let answer = change(&grid.direct(places.next().unwrap_or(0), REST_LIMIT))?;
            let made = answer.status < 300
                || answer.status == 404
                || answer.text.contains("ALREADY_EXISTS");
            anyhow::ensure!(made, "{}: {}", answer.status, answer.text);
            Ok(())
        })
    }
}
