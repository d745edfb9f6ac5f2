//! Degrades what surrounds the nodes: their CPU, disks and ports (N24), and DNS (N25). Meanwhile it
//! records whether clients get in through the healthy nodes.

use std::thread;
use std::time::Duration;

use anyhow::ensure;
use serde_json::json;

use super::{Act, BACK_LIMIT, around};
use crate::chaos::grid::Hop;
use crate::chaos::history::{Kind, Op};
use crate::chaos::plan::Target;
use crate::chaos::usage::has_alarm;
use crate::chaos::workload::{admits, storm};
use crate::client::Connect;
use crate::harness::{CpuLimit, Fault, within};

/// The last part of a fault, in which the healthy nodes must admit clients.
const PROBED_FOR: Duration = Duration::from_secs(5);
/// The storm that nodes under a common CPU limit get, and how many of its clients connect at a time.
const STORM: (u32, u32) = (400, 100);
const REST_LIMIT: Duration = Duration::from_secs(5);

impl Act<'_> {
    pub(super) fn limit_cpu(&self, target: Option<Target>, percent: u8) {
        let places = self.one_or_all(target);
        self.degrade(&places, |probe| {
            let pids = places.iter().filter_map(|place| self.arena.grid.node(*place).pid());
            let _limits = Vec::from_iter(pids.map(|pid| CpuLimit::start(pid, percent)));
            thread::scope(|scope| {
                let storm =
                    target.is_none().then(|| scope.spawn(|| storm(self.arena, STORM.0, STORM.1)));
                probe();
                let got_in = storm.map(|it| it.join().unwrap_or(0));
                got_in.iter().for_each(|it| self.note_admission("a storm", places[0], *it > 0));
            });
            Ok(())
        });
    }

    pub(super) fn slow_syncs(&self, target: Option<Target>, ms: u64) {
        let places = self.one_or_all(target);
        self.degrade(&places, |probe| {
            self.with_fail_point(&places, "disk::sync", &format!("sleep({ms})"), probe)
        });
    }

    pub(super) fn close_port(&self, target: Target, is_silent: bool) {
        let (place, grid) = (self.place(target), &self.arena.grid);
        self.degrade(&[place], |probe| {
            let fault = if is_silent { Fault::partition() } else { Fault::reset() };
            grid.apply(
                self.number,
                fault,
                |hop| matches!(hop, Hop::Peer { to, .. } if to == place),
            );
            probe();
            grid.lift(self.number);
            Ok(())
        });
    }

    pub(super) fn break_dns(&self, target: Target, is_silent: bool) {
        let (place, grid) = (self.place(target), &self.arena.grid);
        let (all, actions) =
            (grid.in_cluster("a"), if is_silent { "sleep(10000)" } else { "return" });
        let sessions = self.open_sessions();
        self.begin(&[place]);
        self.finish(self.with_fail_point(&all, "names::look_up", actions, &|| {
            grid.apply(self.number, Fault::reset(), around(place, false));
            thread::sleep(self.time.saturating_sub(PROBED_FOR) / 2);
            grid.lift(self.number);
            thread::sleep(self.time.saturating_sub(PROBED_FOR) / 2);
            self.probe(&sessions, &all);
        }));
    }

    fn one_or_all(&self, target: Option<Target>) -> Vec<usize> {
        target.map_or_else(|| self.arena.grid.in_cluster("a"), |it| vec![self.place(it)])
    }

    fn with_fail_point(
        &self,
        places: &[usize],
        point: &str,
        actions: &str,
        work: &dyn Fn(),
    ) -> anyhow::Result<()> {
        let set = |actions| places.iter().try_for_each(|place| self.set(*place, point, actions));
        let begun = set(actions).inspect(|()| work());
        within(BACK_LIMIT, || set("off")).and(begun)
    }

    /// Plays a fault of the `slow` nodes. `inject` must begin it, call its argument, and end it. The
    /// fault lasts until all nodes are back.
    fn degrade(&self, slow: &[usize], inject: impl FnOnce(&dyn Fn()) -> anyhow::Result<()>) {
        let (all, mut sessions) = (self.arena.grid.in_cluster("a"), self.open_sessions());
        let healthy = Vec::from_iter(all.iter().copied().filter(|it| !slow.contains(it)));
        if !self.arena.plan.has_copies("a") {
            sessions.retain(|(_, home)| healthy.contains(home));
        }
        // Every node needs the leader for its lease and its writes, until that has stepped aside.
        self.begin(if slow.contains(&self.place(Target::Leader)) { &all } else { slow });
        let injected = inject(&|| {
            thread::sleep(self.time.saturating_sub(PROBED_FOR));
            self.probe(&sessions, &healthy);
            if healthy.is_empty() {
                self.arena.recorder.recovered("a cluster of slow nodes", &self.none_is_aside());
            }
        });
        let back = within(BACK_LIMIT, || {
            self.none_is_aside()?;
            let is_ready = |place: &usize| {
                self.arena.grid.direct(*place, REST_LIMIT).get("/readyz")?.expect_text(200, "")
            };
            all.iter().try_for_each(is_ready)
        });
        self.arena.recorder.recovered("a node that was slow", &back);
        self.finish(injected);
    }

    fn none_is_aside(&self) -> anyhow::Result<()> {
        self.arena.grid.in_cluster("a").into_iter().try_for_each(|place| {
            let is_aside = has_alarm(self.arena, place, "node_slow");
            ensure!(!is_aside, "{} has stepped aside", self.arena.name(place));
            Ok(())
        })
    }

    /// Creates a persistent session on each node. Returns their CONNECTs, each with its node.
    fn open_sessions(&self) -> Vec<(Connect, usize)> {
        let open = |place: usize| {
            let connect = Connect::new(&format!("probe-{}-{place}", self.number)).persistent();
            admits(self.arena.grid.mqtt_port(place), &connect).then_some((connect, place))
        };
        self.arena.grid.in_cluster("a").into_iter().filter_map(open).collect()
    }

    /// Resumes each of the `sessions` through each of the nodes `through`. Takes at least
    /// [`PROBED_FOR`], and gives each client as long, scaled by the machine's slowness.
    fn probe(&self, sessions: &[(Connect, usize)], through: &[usize]) {
        let limit = PROBED_FOR.mul_f64(self.arena.plan.slowness);
        thread::scope(|scope| {
            for (connect, _) in sessions {
                scope.spawn(move || {
                    for &place in through {
                        let port = self.arena.grid.mqtt_port(place);
                        let is_admitted = within(limit, || {
                            ensure!(admits(port, connect));
                            Ok(())
                        });
                        self.note_admission(&connect.client_id, place, is_admitted.is_ok());
                    }
                });
            }
            thread::sleep(PROBED_FOR);
        });
    }

    fn note_admission(&self, who: &str, place: usize, admits: bool) {
        let (value, node) = (json!({"admits": admits}), self.arena.name(place));
        self.arena.recorder.add(Kind::State, "observer", Op::Admission, who, value, node);
    }
}
