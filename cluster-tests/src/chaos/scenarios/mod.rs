//! Fixed scenarios of docs/dev/chaos.md that need no luck: each is a story with one end, run in order on
//! clusters that they share. docs/dev/chaos.md tells which others are ordinary tests.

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

/// How long things may take that have no limit of their own.
const SETTLE: Duration = Duration::from_secs(30);
const REST_LIMIT: Duration = Duration::from_secs(10);

/// What a scenario plays on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Three nodes, shared; each scenario that passes leaves them well.
    Three,
    /// Three nodes whose sessions have room for little.
    Small,
    /// One node whose clock can be set.
    Clock,
}

/// One story.
pub struct Scenario {
    pub name: &'static str,
    pub what: &'static str,
    stage: Stage,
    play: fn(&Grid) -> anyhow::Result<()>,
}

impl Scenario {
    /// What this machine lacks for it, with what to do.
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
        what: "a link to a silent address is deleted within 5 s",
        stage: Stage::Three,
        play: views::a_link_to_silence_is_deleted,
    },
    Scenario {
        name: "R7",
        what: "one client id on both sides of a partition is one session after the heal",
        stage: Stage::Three,
        play: views::one_client_id_on_both_sides,
    },
    Scenario {
        name: "R9",
        what: "a paused leader wakes up: no stale read, nothing acknowledged by an old view",
        stage: Stage::Three,
        play: views::a_paused_leader_wakes,
    },
    Scenario {
        name: "R11",
        what: "a node with a damaged Raft log does not start, and the others go on",
        stage: Stage::Three,
        play: restarts::a_damaged_log_keeps_its_node_out,
    },
    Scenario {
        name: "R12",
        what: "a follower behind a purged log catches up without new writes",
        stage: Stage::Three,
        play: restarts::a_straggler_catches_up_in_silence,
    },
    Scenario {
        name: "R13",
        what: "a member joins and leaves while another one is sent a snapshot",
        stage: Stage::Three,
        play: restarts::members_change_during_a_snapshot,
    },
    Scenario {
        name: "R19",
        what: "the leader dies between the two steps of a membership change, and the next one ends it",
        stage: Stage::Three,
        play: members::a_leader_dies_between_the_steps,
    },
    Scenario {
        name: "R20",
        what: "a leader that is cut off in a membership change, and misses its end, changes members again",
        stage: Stage::Three,
        play: members::a_cut_off_leader_comes_back,
    },
    Scenario {
        name: "N14",
        what: "a member is replaced by one with an empty disk, and clients notice nothing",
        stage: Stage::Three,
        play: restarts::a_member_is_replaced,
    },
    Scenario {
        name: "J9",
        what: "a first node without its disk serves nobody, though its unit says --init",
        stage: Stage::Three,
        play: restarts::a_first_node_without_its_disk,
    },
    Scenario {
        name: "N12",
        what: "power loss: all nodes die, what was not synced is gone, and nothing acknowledged",
        stage: Stage::Three,
        play: restarts::the_power_is_lost,
    },
    Scenario {
        name: "R8",
        what: "all nodes die at once and serve again within 15 s",
        stage: Stage::Three,
        play: restarts::all_at_once,
    },
    Scenario {
        name: "R18",
        what: "a session that never returns fills its queue, and nobody else notices",
        stage: Stage::Small,
        play: queues::a_queue_fills_up,
    },
    Scenario {
        name: "H1",
        what: "a server is deposed with a message that only it has, and never acknowledges it",
        stage: Stage::Small,
        play: homes::a_server_is_deposed,
    },
    Scenario {
        name: "H2",
        what: "a journal is not purged while its mirrors lack what replaces the old records",
        stage: Stage::Small,
        play: homes::cleaning_waits_for_the_mirrors,
    },
    Scenario {
        name: "H3",
        what: "a server restarts without its records, and gives way to its mirrors",
        stage: Stage::Small,
        play: homes::a_server_has_lost_records,
    },
    Scenario {
        name: "R21",
        what: "the machine of all nodes sleeps two hours: what is due has ended, the rest goes on",
        stage: Stage::Three,
        play: time::the_machine_sleeps,
    },
    Scenario {
        name: "R10",
        what: "kill -9 right behind an acknowledgement, twenty times",
        stage: Stage::Clock,
        play: restarts::killed_behind_each_acknowledgement,
    },
    Scenario {
        name: "R16",
        what: "the wall clock jumps two hours: no session, retained message or route ends early",
        stage: Stage::Clock,
        play: time::the_wall_clock_jumps,
    },
    Scenario {
        name: "R17",
        what: "the clock was two hours behind and is set before a restart: no session ends early",
        stage: Stage::Clock,
        play: time::the_wall_clock_is_set_before_a_restart,
    },
];

/// How one scenario went.
pub struct Played {
    pub scenario: &'static Scenario,
    pub took: Duration,
    /// None: it could not be played here; the text says why.
    pub result: Result<(), (Verdict, String)>,
}

impl Played {
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.result.as_ref().map_or_else(|(verdict, _)| *verdict, |()| Verdict::Pass)
    }
}

/// Plays the scenarios that are `wanted`, with their nodes in `dir`, which is emptied first, and
/// perhaps with a bug in them.
///
/// # Errors
/// When the clusters do not start; a scenario that fails is no error.
pub fn play(
    wanted: impl Fn(&Scenario) -> bool,
    planted: Option<Planted>,
    dir: &Path,
    tell: &dyn Fn(&str),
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
            // One that failed may have left the clusters in any state.
            let nodes = match grid.take() {
                Some(nodes) => nodes,
                None => Grid::start(&plan, &dir(scenario.name))?,
            };
            tell(&format!("{}: {}", scenario.name, scenario.what));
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
        // So that the nodes tell what is synced.
        plan.steps.push(Step { at_ms: 0, for_ms: 0, fault: Fault::PowerLoss });
    }
    if stage == Stage::Small {
        plan.queue = queues::ROOM / 2;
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
