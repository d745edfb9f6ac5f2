//! The deterministic scenarios of docs/dev/chaos.md. They run in order on shared clusters. That
//! page also lists the scenarios that are ordinary tests.

mod homes;
mod members;
mod queues;
mod restarts;
mod time;
mod views;

use std::path::Path;
use std::time::{Duration, Instant};

use super::check::Verdict;
use super::clock;
use super::grid::Grid;
use super::plan::{Fault, Plan, Planted, Step, Target};

/// The default timeout for waits in scenarios.
const SETTLE: Duration = Duration::from_secs(30);
const REST_LIMIT: Duration = Duration::from_secs(10);

/// The cluster setup that a scenario runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Three nodes, shared between scenarios. A scenario that passes leaves them healthy.
    Three,
    /// Three nodes with small session queues.
    Small,
    /// One node whose clock can be set.
    Clock,
}

/// A scripted fault scenario with a fixed expected result.
pub struct Scenario {
    pub name: &'static str,
    pub what: &'static str,
    stage: Stage,
    play: fn(&Grid) -> anyhow::Result<()>,
}

impl Scenario {
    /// The prerequisite that this machine lacks for the scenario, if any, and how to install it.
    #[must_use]
    pub fn lacks(&self) -> Option<&'static str> {
        (matches!(self.name, "R16" | "R17") && clock::library().is_none())
            .then_some("needs libfaketime; install it (`apt-get install libfaketime`)")
    }
}

/// All scenarios, in the order in which they run.
pub static SCENARIOS: [Scenario; 20] = [
    Scenario {
        name: "R5",
        what: "a link to an unresponsive server is deleted within 5 s",
        stage: Stage::Three,
        play: views::unresponsive_link_is_deleted,
    },
    Scenario {
        name: "R7",
        what: "a client ID used on both sides of a partition has one session afterwards",
        stage: Stage::Three,
        play: views::one_client_id_on_both_sides,
    },
    Scenario {
        name: "R9",
        what: "a paused leader resumes: no stale read, no acknowledgement from stale routes",
        stage: Stage::Three,
        play: views::paused_leader_resumes,
    },
    Scenario {
        name: "R11",
        what: "a node with a damaged Raft log does not start, and the others keep serving",
        stage: Stage::Three,
        play: restarts::damaged_log_prevents_startup,
    },
    Scenario {
        name: "R12",
        what: "a follower behind a purged log catches up without new writes",
        stage: Stage::Three,
        play: restarts::follower_catches_up_without_writes,
    },
    Scenario {
        name: "R13",
        what: "a member joins and leaves while another one is sent a snapshot",
        stage: Stage::Three,
        play: restarts::members_change_during_a_snapshot,
    },
    Scenario {
        name: "R19",
        what: "the leader dies between the two steps of a membership change, and the next one completes it",
        stage: Stage::Three,
        play: members::leader_dies_during_voter_change,
    },
    Scenario {
        name: "R20",
        what: "a leader partitioned during a membership change can change members again later",
        stage: Stage::Three,
        play: members::partitioned_leader_returns,
    },
    Scenario {
        name: "N14",
        what: "a member is replaced by one with an empty disk, and clients are unaffected",
        stage: Stage::Three,
        play: restarts::a_member_is_replaced,
    },
    Scenario {
        name: "J9",
        what: "the first node loses its disk, restarts with --init, and refuses to serve",
        stage: Stage::Three,
        play: restarts::first_node_loses_its_disk,
    },
    Scenario {
        name: "N12",
        what: "power loss: all nodes lose their unsynced data, but no acknowledged message",
        stage: Stage::Three,
        play: restarts::the_power_is_lost,
    },
    Scenario {
        name: "R8",
        what: "all nodes die at once and serve again within 15 s",
        stage: Stage::Three,
        play: restarts::all_nodes_restart,
    },
    Scenario {
        name: "R18",
        what: "an abandoned session fills its queue, and other clients are unaffected",
        stage: Stage::Small,
        play: queues::a_queue_fills_up,
    },
    Scenario {
        name: "H1",
        what: "a deposed primary never acknowledges a message that its mirrors lack",
        stage: Stage::Small,
        play: homes::primary_is_deposed,
    },
    Scenario {
        name: "H2",
        what: "old journal records are not purged until the mirrors have their replacements",
        stage: Stage::Small,
        play: homes::cleaning_waits_for_the_mirrors,
    },
    Scenario {
        name: "H3",
        what: "a primary restarts without its journal, and a mirror takes over",
        stage: Stage::Small,
        play: homes::primary_loses_its_journal,
    },
    Scenario {
        name: "R21",
        what: "the host is suspended for two hours: only overdue sessions and messages expire",
        stage: Stage::Three,
        play: time::the_machine_sleeps,
    },
    Scenario {
        name: "R10",
        what: "kill -9 right after an acknowledgement, twenty times",
        stage: Stage::Clock,
        play: restarts::kill_after_each_acknowledgement,
    },
    Scenario {
        name: "R16",
        what: "the wall clock jumps two hours: no session, retained message or route ends early",
        stage: Stage::Clock,
        play: time::the_wall_clock_jumps,
    },
    Scenario {
        name: "R17",
        what: "the clock was two hours behind and is corrected before a restart: no session ends early",
        stage: Stage::Clock,
        play: time::the_wall_clock_is_set_before_a_restart,
    },
];

/// The result of one scenario.
pub struct Played {
    pub scenario: &'static Scenario,
    pub took: Duration,
    /// On error, the verdict and the reason. `Unknown` means that the scenario cannot run on this
    /// machine.
    pub result: Result<(), (Verdict, String)>,
}

impl Played {
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.result.as_ref().map_or_else(|(verdict, _)| *verdict, |()| Verdict::Pass)
    }
}

/// Runs the scenarios that `wanted` selects, optionally with a `planted` bug. The nodes' files go
/// into `dir`, which is emptied first.
///
/// # Errors
/// If the clusters do not start. A failed scenario is not an error.
pub fn play(
    wanted: impl Fn(&Scenario) -> bool,
    planted: Option<Planted>,
    dir: &Path,
    progress: &dyn Fn(&str),
) -> anyhow::Result<Vec<Played>> {
    if dir.exists() {
        std::fs::remove_dir_all(dir)?;
    }
    let mut all = Vec::new();
    for stage in [Stage::Three, Stage::Small, Stage::Clock] {
        let here: Vec<_> = SCENARIOS.iter().filter(|s| s.stage == stage && wanted(s)).collect();
        if here.is_empty() {
            continue;
        }
        let plan = Plan { planted: planted.clone(), ..plan(stage) };
        let dir = |first: &str| dir.join(format!("{stage:?}-{first}").to_lowercase());
        let mut grid = None;
        for scenario in here {
            // Reuse the nodes unless the previous scenario failed, which can leave them in any
            // state.
            let nodes = match grid.take() {
                Some(nodes) => nodes,
                None => Grid::start(&plan, &dir(scenario.name))?,
            };
            progress(&format!("{}: {}", scenario.name, scenario.what));
            let begun = Instant::now();
            let result = outcome(scenario, &nodes);
            grid = result.is_ok().then_some(nodes);
            all.push(Played { scenario, took: begun.elapsed(), result });
        }
    }
    Ok(all)
}

fn outcome(scenario: &Scenario, grid: &Grid) -> Result<(), (Verdict, String)> {
    if let Some(text) = scenario.lacks() {
        return Err((Verdict::Unknown, text.to_owned()));
    }
    (scenario.play)(grid).map_err(|error| (Verdict::Fail, format!("{error:#}")))?;
    let fatal = (0..grid.places.len()).find_map(|place| grid.node(place).fatal_line());
    fatal.map_or(Ok(()), |line| Err((Verdict::Fail, line)))
}

fn plan(stage: Stage) -> Plan {
    let mut plan = Plan { remote_nodes: 0, ..Plan::default() };
    if stage == Stage::Three {
        plan.durability = "local+fsync".to_owned();
        // Add a power loss to the fault schedule, because only then do the nodes record how much of
        // each file is synced.
        plan.steps.push(Step { at_ms: 0, for_ms: 0, fault: Fault::PowerLoss });
    }
    if stage == Stage::Small {
        plan.queue = queues::CAPACITY / 2;
    }
    if stage == Stage::Clock {
        plan.nodes = 1;
        let fault = Fault::Clock { target: Target::Leader, jump_s: 7_200 };
        if clock::library().is_some() {
            plan.steps.push(Step { at_ms: 0, for_ms: 0, fault });
        }
    }
    plan
}
