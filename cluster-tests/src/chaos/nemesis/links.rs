//! What befalls the link from cluster `a` to `b` (N16), and the bandwidth of all links (N6).

use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{Act, BACK_LIMIT, PROCESSES, details, told};
use crate::chaos::grid::Way;
use crate::chaos::history::Op;
use crate::chaos::observer::links_run;
use crate::chaos::plan::LinkFault;
use crate::chaos::run::crossed;
use crate::chaos::workload::publish_bulk;
use crate::harness::{Answer, Fault, Rest, within};

/// A change is answered when its link has settled.
const REST_LIMIT: Duration = Duration::from_secs(12);
const LINK: &str = "/cluster/links/link/b";
/// Largest message that fills a line; below the default `mqtt.max_packet_size`.
const BULK_BYTES_MAX: u64 = 900_000;

impl Act<'_> {
    /// Limits all links, and sends one message each way that needs nine tenths of the step to cross.
    pub(super) fn bandwidth(&self, bytes_per_s: u32) {
        let grid = &self.arena.grid;
        let links = |way: Way| matches!(way, Way::Link { .. });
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
        details["bulk_sent"] = json!(told(sent.map_err(|error| format!("{error:#}"))));
        self.end(effective, details);
    }

    pub(super) fn link(&self, what: LinkFault) {
        let grid = &self.arena.grid;
        let Some(remote) = grid.in_cluster("b").first().copied() else {
            self.begin(&[]);
            return self.end(false, json!("the plan has no remote cluster"));
        };
        let to_remote = move |way: Way| matches!(way, Way::Link { to } if to == remote);
        match what {
            LinkFault::Silent => self.through(&[], Fault::partition(), to_remote),
            LinkFault::Reset => self.through(&[], Fault::reset(), to_remote),
            LinkFault::RemoteRestarts => {
                let _turn = PROCESSES.lock();
                self.begin(&[remote]);
                grid.node(remote).kill();
                thread::sleep(self.time);
                let back = self.start(remote);
                self.end(back.is_ok(), json!({"back": told(back)}));
            }
            LinkFault::Paused => self.changed(false, &|rest, back| {
                let verb = if back { "resume" } else { "pause" };
                rest.post(&format!("{LINK}/{verb}"), &Value::Null)
            }),
            LinkFault::Edited => self.changed(false, &|rest, back| {
                let mut link = grid.link_body("a", "b");
                if !back {
                    (link["pool_size"], link["max_inflight"]) = (json!(3), json!(7));
                }
                rest.put(LINK, &link)
            }),
            LinkFault::Disabled => self.changed(true, &|rest, back| {
                let mut link = grid.link_body("a", "b");
                link["enable"] = json!(back);
                rest.put(LINK, &link)
            }),
            LinkFault::Recreated => self.changed(true, &|rest, back| match back {
                true => rest.post("/cluster/links", &grid.link_body("a", "b")),
                false => rest.delete(LINK),
            }),
        }
    }

    /// Changes the link for the time of the step, and back. Where that `drops` what is under way,
    /// everything from before arrives first, and messages cross again before the fault ends.
    fn changed(&self, drops: bool, change: &dyn Fn(&Rest, bool) -> anyhow::Result<Answer>) {
        self.begin(&[]);
        let begun = Instant::now();
        let play = || -> anyhow::Result<()> {
            if drops {
                self.emptied("a", "b", begun)?;
                self.emptied("b", "a", begun)?;
            }
            self.ask(|rest| change(rest, false))?;
            thread::sleep(self.time);
            self.ask(|rest| change(rest, true))?;
            let (_, before) = self.arena.recorder.count(Op::Deliver, 0);
            if drops { crossed(self.arena, before, || links_run(self.arena)) } else { Ok(()) }
        };
        let played = play().map_err(|error| format!("{error:#}"));
        self.end(played.is_ok(), json!({"changed": told(played)}));
    }

    /// Waits until nothing from before `since` is in the buffers of a link.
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

    /// Asks one node after the other until one has made the change, now or when it was asked before.
    fn ask(&self, change: impl Fn(&Rest) -> anyhow::Result<Answer>) -> anyhow::Result<()> {
        let grid = &self.arena.grid;
        let mut places = grid.in_cluster("a").into_iter().cycle();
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
