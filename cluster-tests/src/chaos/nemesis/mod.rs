//! The fault injector: performs the faults scheduled for a chaos run, and records the actual effect
//! of each.

mod backlog;
mod bystander;
mod links;
mod machine;
mod members;
mod operator;
mod packets;
mod remotes;
mod surroundings;

use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::arena::Arena;
use super::check::masked;
use super::damage;
use super::grid::{Effect, Hop};
use super::history::{Ending, Event, Kind, Op};
use super::observer::link_report;
use super::plan::{Fault as Planned, Feature, Lost, Mode, Shape, Step, Target};
use super::usage;
use super::workload::storm;
use crate::harness::{Fault, within};

/// A node that was killed or paused must serve again within this time.
const BACK_LIMIT: Duration = Duration::from_secs(40);
/// In short chaos runs, the pause between a killed node's restart and the next kill or pause.
const SETTLE: Duration = Duration::from_secs(3);
/// How long the devices get to crash, before they are asked again.
const CRASH_PAUSE: Duration = Duration::from_millis(300);
/// Timeout for the Raft log to be purged up to a snapshot.
const PURGE_LIMIT: Duration = Duration::from_secs(12);

/// The number of clients of a storm that connect concurrently.
const STORM_AT_ONCE: u32 = 20;
/// The longest duration of a fault that happens inside another.
const INNER_MS: u64 = 3_000;

/// Allows only one fault at a time to kill or pause nodes, so that overlapping faults cannot take
/// down a majority by accident. `KillMajority` does that on purpose.
static PROCESSES: Mutex<()> = Mutex::new(());

/// Injects all faults that are scheduled for the run. Returns when all faults have ended and all
/// nodes are serving again.
///
/// Faults can run late. A growth or a shrinkage therefore waits until all earlier faults have
/// ended, and delays the later ones by as much, so that it overlaps exactly those that the plan
/// intends. So does a fault that runs alone. A fault that an overlapping one has left without effect
/// is repeated alone before the next of these, or at the end.
pub(crate) fn run(arena: &Arena, progress: &(dyn Fn(&str) + Sync)) {
    let mut steps: Vec<_> = arena.plan.steps.iter().enumerate().collect();
    steps.sort_by_key(|(_, step)| (step.at_ms, !step.fault.resizes()));
    let mut begun = Instant::now();
    let may_overlap = |(_, step): &(_, &Step), (_, next): &(_, &Step)| {
        !(step.fault.runs_alone() || next.fault.runs_alone() || next.fault.resizes())
    };
    for round in steps.chunk_by(may_overlap).take_while(|_| !arena.stuck()) {
        begun += begun.elapsed().saturating_sub(Duration::from_millis(round[0].1.at_ms));
        thread::scope(|scope| {
            for &(number, step) in round {
                scope.spawn(move || {
                    thread::sleep(
                        Duration::from_millis(step.at_ms).saturating_sub(begun.elapsed()),
                    );
                    progress(&format!("fault {number}: {}", step.fault));
                    arena.fault(true);
                    one(arena, number, step);
                    arena.fault(false);
                });
            }
        });
        let faults = arena.recorder.select(|event| event.kind == Kind::Nemesis);
        for (number, step) in
            masked(&faults, &arena.plan).into_iter().filter(|it| round.contains(it))
        {
            progress(&format!("fault {number} was masked, and is repeated: {}", step.fault));
            arena.fault(true);
            one(arena, arena.plan.steps.len() + number, step);
            arena.fault(false);
        }
    }
}

fn one(arena: &Arena, number: usize, step: &Step) {
    let act = Act { arena, number, step, time: Duration::from_millis(step.for_ms) };
    match &step.fault {
        Planned::Partition { shape } => act.partition(*shape),
        Planned::Asymmetric { target, lost } => act.asymmetric(*target, *lost),
        Planned::Unanswered { target } => act.unanswered(*target),
        Planned::Clock { target, jump_s } => act.clock(*target, *jump_s),
        Planned::WrongBoot { target, behind_s } => act.wrong_boot(*target, *behind_s),
        Planned::Disk { target, what } => act.disk(*target, *what),
        Planned::HalfOpen { target } => {
            act.net(*target, Fault::partition(), true);
        }
        Planned::Reset { target } => act.net(*target, Fault::reset(), true),
        Planned::Flapping { target, period_ms } => act.flap(*target, *period_ms),
        Planned::Slow { target, delay_ms, slice_bytes } => {
            let delay = Duration::from_millis(*delay_ms);
            let fault = Fault { delay, slice_bytes: *slice_bytes, ..Fault::default() };
            act.net(*target, fault, false);
        }
        Planned::Bandwidth { bytes_per_s } => act.bandwidth(*bytes_per_s),
        Planned::Loss { target, percent } => act.loss(*target, *percent),
        Planned::Kill { target, torn } => act.kill_one(*target, *torn),
        Planned::KillMajority => act.kill_many(arena.plan.nodes / 2 + 1),
        Planned::KillAll => act.kill_many(arena.plan.nodes),
        Planned::PowerLoss => act.power_loss(),
        Planned::Damage { follower } => act.damage(*follower),
        Planned::Guest => act.guest(),
        Planned::Grow => act.grow(),
        Planned::Shrink { how } => act.shrink(*how),
        Planned::Transfer => act.transfer(),
        Planned::Pause { target } => act.pause(*target),
        Planned::Lag { target } => act.lag(*target),
        Planned::Snapshot { down } => act.snapshot(*down),
        Planned::Link { what } => act.link(*what),
        Planned::Storm { clients } => act.storm(*clients),
        Planned::LostDisk { target } => act.lost_disk(*target),
        Planned::Restart { target } => act.restart(*target),
        Planned::Remote { what } => act.remote(*what),
        Planned::Outage { during } => act.outage(during.as_deref()),
        Planned::Backlog { during } => act.backlog(during.as_deref()),
        Planned::ClassBacklog { sender, during, after } => {
            act.class_backlog(*sender, during.as_deref(), after.as_deref())
        }
        Planned::DeviceCrash => act.crash_devices(),
        Planned::SiteEdit => act.edit_site(),
        Planned::Rules => act.rules(),
        Planned::Reload { target } => act.reload(*target),
        Planned::CpuLimit { target, percent } => act.limit_cpu(*target, *percent),
        Planned::SlowSyncs { target, ms } => act.slow_syncs(*target, *ms),
        Planned::Undialable { target, is_silent } => act.close_port(*target, *is_silent),
        Planned::Dns { target, is_silent } => act.break_dns(*target, *is_silent),
    }
}

/// One fault of the schedule, while it is being injected.
struct Act<'a> {
    arena: &'a Arena,
    number: usize,
    step: &'a Step,
    time: Duration,
}

/// Selects all connections between `node` and its peers, plus its client connections if `clients`
/// is set.
fn around(node: usize, clients: bool) -> impl Fn(Hop) -> bool {
    move |hop| match hop {
        Hop::Peer { from, to } => from == node || to == node,
        Hop::Mqtt { to } | Hop::Rest { to } => clients && to == node,
        Hop::Link { .. } => false,
    }
}

fn between(nodes: [usize; 2]) -> impl Fn(Hop) -> bool {
    move |hop| matches!(hop, Hop::Peer { from, to } if nodes.contains(&from) && nodes.contains(&to))
}

impl Act<'_> {
    fn begin(&self, affected: &[usize]) {
        let mut names: Vec<&str> = affected.iter().map(|place| self.arena.name(*place)).collect();
        // Without a majority of unaffected nodes, the fault affects all.
        if names.iter().filter(|name| name.starts_with("a/")).count() * 2 >= self.arena.plan.nodes {
            names.push("*");
        }
        let fault = &self.step.fault;
        self.note(
            Op::Fault,
            json!({"fault": fault.to_string(), "planned": fault, "affected": names}),
        );
    }

    /// Ends a fault that has had its effect unless `result` is an error.
    fn finish(&self, result: anyhow::Result<()>) {
        self.end(result.is_ok(), json!({"error": result.err().map(|error| format!("{error:#}"))}));
    }

    /// Injects the first (`slot` 0) or second fault that happens inside this one. Its number is
    /// above those of the planned and the repeated faults.
    fn inner(&self, slot: usize, fault: Option<&Planned>) {
        if let Some(fault) = fault.cloned() {
            let number = (2 + slot) * self.arena.plan.steps.len() + self.number;
            one(
                self.arena,
                number,
                &Step { at_ms: 0, for_ms: INNER_MS.min(self.step.for_ms), fault },
            );
        }
    }

    /// Kills a node, after reading its counters if the plan makes it drop messages.
    fn kill(&self, place: usize) {
        let limits = [Feature::SmallQueues, Feature::SmallBuffer, Feature::Classes];
        if limits.into_iter().any(|limit| self.arena.plan.has(limit)) {
            usage::record_counters(self.arena, place);
        }
        self.arena.grid.node(place).kill();
    }

    fn end(&self, effective: bool, details: Value) {
        self.note(Op::Healed, json!({"effective": effective, "details": details}));
    }

    fn note(&self, op: Op, value: Value) {
        let key = self.number.to_string();
        self.arena.recorder.add(Kind::Nemesis, "nemesis", op, &key, value, "");
    }

    /// Resolves `target` to a node index. Without a leader or owner, that target means the first node.
    fn place(&self, target: Target) -> usize {
        let places = self.arena.grid.in_cluster("a");
        let leader = self.arena.grid.leader();
        match (target, leader) {
            (Target::Node(index), _) => places[usize::from(index) % places.len()],
            _ if places.len() == 1 => places[0],
            (Target::Leader, Some(leader)) => leader,
            (Target::Leader, None) => places[0],
            (Target::LinkOwner, _) => {
                let link = link_report(self.arena, ("a", "b"), "").unwrap_or_default();
                let owns = |place: &usize| {
                    link["session"]["node"] == *self.arena.grid.node(*place).options.name
                };
                places.iter().copied().find(owns).unwrap_or(places[0])
            }
            (Target::Follower(number), _) => {
                let others: Vec<usize> =
                    places.into_iter().filter(|place| Some(*place) != leader).collect();
                others[usize::from(number) % others.len()]
            }
        }
    }

    /// Applies a network fault to the proxies that `chosen` selects, for the fault's scheduled
    /// duration.
    fn through(&self, affected: &[usize], fault: Fault, chosen: impl Fn(Hop) -> bool + Copy) {
        let before = self.arena.grid.effect(chosen);
        self.begin(affected);
        self.arena.grid.apply(self.number, fault, chosen);
        thread::sleep(self.time);
        // Earlier faults may have driven clients to other nodes, so extend the fault until it
        // affects some traffic.
        let _ = within(Duration::from_secs(5), || {
            ensure!(had_effect(fault, before, self.arena.grid.effect(chosen)));
            Ok(())
        });
        self.arena.grid.lift(self.number);
        let after = self.arena.grid.effect(chosen);
        self.end(had_effect(fault, before, after), details(before, after));
    }

    fn partition(&self, shape: Shape) {
        let grid = &self.arena.grid;
        let all = grid.in_cluster("a");
        let one = match shape {
            Shape::FollowerAlone => self.place(Target::Follower(self.number as u8)),
            _ => self.place(Target::Leader),
        };
        let fault = Fault::partition();
        match shape {
            Shape::LeaderAlone | Shape::FollowerAlone => {
                self.through(&[one], fault, &around(one, false));
            }
            Shape::Bridge => {
                let other = self.place(Target::Follower(0));
                self.through(&[one, other], fault, &between([one, other]));
            }
            Shape::All => self.through(
                &all,
                fault,
                |hop| matches!(hop, Hop::Peer { from, .. } if all.contains(&from)),
            ),
        }
    }

    fn asymmetric(&self, target: Target, lost: Lost) {
        let place = self.place(target);
        let fault = Fault {
            hold_requests: lost == Lost::Requests,
            hold_replies: lost == Lost::Replies,
            ..Fault::default()
        };
        self.through(&[place], fault, |hop| matches!(hop, Hop::Peer { from, .. } if from == place));
    }

    fn unanswered(&self, target: Target) {
        let place = self.place(target);
        let fault = Fault { hold_replies: true, ..Fault::default() };
        self.through(&[place], fault, |hop| matches!(hop, Hop::Mqtt { to } if to == place));
    }

    fn net(&self, target: Target, fault: Fault, clients: bool) {
        let place = self.place(target);
        self.through(&[place], fault, &around(place, clients));
    }

    fn flap(&self, target: Target, period_ms: u64) {
        let place = self.place(target);
        let chosen = around(place, false);
        let before = self.arena.grid.effect(&chosen);
        self.begin(&[place]);
        let begun = Instant::now();
        let half = Duration::from_millis(period_ms / 2);
        while begun.elapsed() < self.time {
            self.arena.grid.apply(self.number, Fault::partition(), &chosen);
            thread::sleep(half);
            self.arena.grid.lift(self.number);
            thread::sleep(half);
        }
        let after = self.arena.grid.effect(&chosen);
        self.end(after.held > before.held, details(before, after));
    }

    fn kill_one(&self, target: Target, torn: bool) {
        let _turn = PROCESSES.lock();
        let place = self.place(target);
        self.begin(&[place]);
        self.kill(place);
        let damaged =
            torn.then(|| damage::torn_tail(&self.arena.grid.data_dir(place).join("sessions")));
        thread::sleep(self.time);
        let back = self.start(place);
        let effective = back.is_ok() && damaged.as_ref().is_none_or(Result::is_ok);
        let details = json!({
            "killed": self.arena.name(place), "back": result_text(back),
            "damaged": damaged.map(|d| d.unwrap_or_else(|error| format!("{error:#}"))),
        });
        self.end(effective, details);
        self.settle();
    }

    fn kill_many(&self, count: usize) {
        self.kill_many_and(count, |_| Ok(()));
    }

    /// Kills `count` nodes, leader first, calls `then` for each while it is down, and restarts
    /// them.
    fn kill_many_and(&self, count: usize, then: impl Fn(usize) -> anyhow::Result<()>) {
        let _turn = PROCESSES.lock();
        let leader = self.place(Target::Leader);
        let mut places = self.arena.grid.in_cluster("a");
        places.sort_by_key(|place| *place != leader);
        places.truncate(count);
        self.begin(&places);
        places.iter().for_each(|place| self.kill(*place));
        let done = places.iter().try_for_each(|place| then(*place));
        thread::sleep(self.time);
        // Start the nodes concurrently, because none becomes ready without the others.
        let backs: Vec<Result<(), String>> = thread::scope(|scope| {
            let starts: Vec<_> =
                places.iter().map(|place| scope.spawn(|| self.start(*place))).collect();
            let joined = starts.into_iter().map(|start| start.join());
            joined.map(|start| start.unwrap_or_else(|_| Err("panicked".into()))).collect()
        });
        let effective = backs.iter().all(Result::is_ok) && done.is_ok();
        let done = result_text(done.map_err(|error| format!("{error:#}")));
        let backs: Vec<String> = backs.into_iter().map(result_text).collect();
        self.end(effective, json!({"back": backs, "done": done}));
    }

    /// Restarts a node. Retries while its port is in use, which an unrelated outgoing connection
    /// can cause.
    fn start(&self, place: usize) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            let started = self.arena.grid.node(place).start();
            match started {
                Ok(()) => return Ok(()),
                Err(error) if begun.elapsed() > BACK_LIMIT => return Err(format!("{error:#}")),
                Err(error) => {
                    let text = format!("{error:#}");
                    self.arena.grid.node(place).kill();
                    if !text.contains("Address already in use") {
                        return Err(text);
                    }
                    thread::sleep(Duration::from_millis(200));
                }
            }
        }
    }

    /// In short chaos runs, gives a restarted node time to receive the messages spooled for it. A
    /// second crash during that transfer is a known gap in the guarantees (docs/guarantees.md).
    fn settle(&self) {
        if self.arena.plan.mode == Mode::Short {
            thread::sleep(SETTLE);
        }
    }

    fn pause(&self, target: Target) {
        let _turn = PROCESSES.lock();
        let place = self.place(target);
        let grid = &self.arena.grid;
        self.begin(&[place]);
        let paused = grid.node(place).signal(Signal::SIGSTOP);
        let silent = grid.state_within(place, Duration::from_millis(500)).is_err();
        thread::sleep(self.time.saturating_sub(Duration::from_millis(500)));
        let awake = grid.node(place).signal(Signal::SIGCONT);
        let effective = paused.is_ok() && awake.is_ok() && silent;
        self.end(effective, json!({"paused": self.arena.name(place), "silent": silent}));
    }

    fn snapshot(&self, down: u8) {
        let _turn = PROCESSES.lock();
        let grid = &self.arena.grid;
        let straggler = self.place(Target::Follower(down));
        let last = grid.state(straggler).ok().and_then(|s| s["last_log"].as_u64()).unwrap_or(0);
        self.begin(&[straggler]);
        self.kill(straggler);
        thread::sleep(self.time);
        let purged = within(PURGE_LIMIT, || {
            let leader = grid.leader().ok_or_else(|| anyhow::anyhow!("no leader"))?;
            for place in grid.in_cluster("a").into_iter().filter(|place| *place != straggler) {
                grid.direct(place, Duration::from_secs(3))
                    .post("/debug/snapshot", &Value::Null)?
                    .expect(204)?;
            }
            let purged = grid.state(leader)?["purged"].as_u64().unwrap_or(0);
            anyhow::ensure!(purged > last, "purged up to {purged}, the straggler has {last}");
            Ok(purged)
        });
        let back = self.start(straggler);
        let caught_up = within(BACK_LIMIT, || {
            let applied = grid.state(straggler)?["applied"].as_u64().unwrap_or(0);
            anyhow::ensure!(Some(&applied) >= purged.as_ref().ok(), "applied {applied}");
            Ok(())
        });
        let effective = purged.is_ok() && back.is_ok() && caught_up.is_ok();
        let details = json!({
            "straggler": self.arena.name(straggler), "had": last,
            "purged": result_text(purged.map(|_| ()).map_err(|e| format!("{e:#}"))),
            "back": result_text(back),
            "caught_up": result_text(caught_up.map_err(|e| format!("{e:#}"))),
        });
        self.end(effective, details);
        self.settle();
    }

    fn crash_devices(&self) {
        let has_crashed =
            |it: &Event| it.op == Op::Disconnect && it.value["ending"] == json!(Ending::Crashed);
        let before = self.arena.recorder.select(has_crashed).len();
        self.begin(&[]);
        let (begun, crashed) =
            (Instant::now(), || self.arena.recorder.select(has_crashed).len() - before);
        // Only a connected device can crash, and all may still be returning from the last fault.
        while crashed() == 0 && begun.elapsed() < self.time {
            self.arena.crash_devices();
            thread::sleep(CRASH_PAUSE);
        }
        thread::sleep(self.time.saturating_sub(begun.elapsed()));
        self.end(crashed() > 0, json!({"crashed": crashed()}));
    }

    fn storm(&self, clients: u32) {
        self.begin(&[]);
        let begun = Instant::now();
        let connected = storm(self.arena, clients, STORM_AT_ONCE);
        thread::sleep(self.time.saturating_sub(begun.elapsed()));
        self.end(connected * 2 >= clients, json!({"clients": clients, "got_in": connected}));
    }
}

fn had_effect(fault: Fault, before: Effect, after: Effect) -> bool {
    if fault.reset {
        after.resets > before.resets
    } else if fault.hold_requests || fault.hold_replies {
        after.held > before.held
    } else {
        after.bytes > before.bytes
    }
}

fn details(before: Effect, after: Effect) -> Value {
    json!({
        "pieces_held": after.held - before.held,
        "pieces_paced": after.paced - before.paced,
        "resets": after.resets - before.resets,
        "bytes": after.bytes - before.bytes,
    })
}

fn result_text(result: Result<(), String>) -> String {
    result.map_or_else(|error| error, |()| "yes".to_owned())
}
