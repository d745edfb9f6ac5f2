//! Samples the nodes' state, bypassing the fault proxies, and records it in the history.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};

use super::arena::Arena;
use super::check;
use super::grid::Hop;
use super::history::{Kind, Op};
use super::plan::{DEVICE_FILTER, Feature, Workload};
use super::usage::{self, process_status};
use super::workload::ping;
use crate::client::Client;
use crate::client::Packet;

/// Interval between Raft state samples of a node. Sampling twice as often would use too much CPU on
/// a two-core machine.
const SAMPLE: Duration = Duration::from_millis(200);
const ASK: Duration = Duration::from_millis(700);
/// How often the connection counts of the link proxies are read.
const DIAL_SAMPLE: Duration = Duration::from_millis(20);
/// Interval between two samples of the nodes on which the sessions are.
const SESSIONS_SAMPLE: Duration = Duration::from_secs(1);
/// Timeout for the list of sessions, for which a node asks all others.
const SESSIONS_ASK: Duration = Duration::from_secs(3);
/// How long after the queues have drained a retained value may still become right.
const REPAIR_LIMIT: Duration = Duration::from_secs(5);
/// What a node logs when it adopts a home (node/src/homes/role.rs).
const ADOPTED: &str = "the only copy of a home is unreachable";

/// Until the run ends, samples each node's Raft state in its own thread, and records new link
/// connections, the nodes of the sessions, and adoptions.
pub(crate) fn sample(arena: &Arena) {
    thread::scope(|scope| {
        scope.spawn(|| dials(arena));
        if arena.plan.small_homes || arena.plan.workloads.contains(&Workload::Devices) {
            scope.spawn(|| {
                let places = arena.grid.in_cluster("a");
                for place in places.iter().cycle().take_while(|_| !arena.done()) {
                    sessions(arena, *place);
                    thread::sleep(SESSIONS_SAMPLE);
                }
            });
        }
        for place in arena.grid.remaining() {
            let cluster = &arena.grid.places[place].cluster;
            if cluster == "a" {
                scope.spawn(move || usage::sample(arena, place));
            }
            if !arena.plan.has_copies(cluster) {
                scope.spawn(move || adoptions(arena, place));
            }
            scope.spawn(move || {
                while !arena.done() && !arena.plan.release_build {
                    let begun = Instant::now();
                    if let Ok(state) = arena.grid.state_within(place, ASK) {
                        note(arena, Op::Raft, place, state);
                    }
                    thread::sleep(SAMPLE.saturating_sub(begun.elapsed()));
                }
            });
        }
    });
}

/// Records when a link opens a connection, and to which node.
fn dials(arena: &Arena) {
    let mut counts = vec![0; arena.grid.places.len()];
    let mut previous = Instant::now();
    while !arena.done() {
        let begun = Instant::now();
        for (to, known) in counts.iter_mut().enumerate() {
            let count = arena.grid.effect(|hop| hop == Hop::Link { to }).connections;
            if count > *known {
                let within_us = u64::try_from(previous.elapsed().as_micros()).unwrap_or(u64::MAX);
                let value = json!({"count": count - *known, "within_us": within_us});
                note(arena, Op::LinkDialed, to, value);
                *known = count;
            }
        }
        previous = begun;
        thread::sleep(DIAL_SAMPLE);
    }
}

/// Records which node serves each session of the cluster of `place`, unless that node is silent.
fn sessions(arena: &Arena, place: usize) {
    let answer = arena.grid.direct(place, SESSIONS_ASK).get("/clients?limit=1000");
    let Ok(clients) = answer.and_then(|answer| answer.expect(200)) else { return };
    let rows = clients["data"].as_array().into_iter().flatten().filter_map(|row| {
        Some((row["clientid"].as_str()?.to_owned(), history_name(arena, place, &row["node"])))
    });
    note(arena, Op::Sessions, place, rows.collect::<Map<_, _>>().into());
}

/// Follows the logs of a node across its restarts, and records each adoption of a home.
fn adoptions(arena: &Arena, place: usize) {
    let (mut run, mut log, mut line) = (0, None::<BufReader<File>>, String::new());
    let mut previous = Instant::now();
    while !arena.done() {
        let begun = Instant::now();
        // Look for the next log first, so that the current one is complete if there is one.
        let next = File::open(arena.grid.dir(place).join(format!("run-{}.log", run + 1)));
        while log.as_mut().is_some_and(|log| log.read_line(&mut line).is_ok())
            && line.ends_with('\n')
        {
            if line.contains(ADOPTED) {
                let within_us = u64::try_from(previous.elapsed().as_micros()).unwrap_or(u64::MAX);
                note(arena, Op::Adopted, place, json!({"within_us": within_us}));
            }
            line.clear();
        }
        match next {
            Ok(file) => (run, log) = (run + 1, Some(BufReader::new(file))),
            Err(_) => {
                previous = begun;
                thread::sleep(SAMPLE);
            }
        }
    }
}

fn note(arena: &Arena, op: Op, place: usize, value: Value) {
    arena.recorder.add(Kind::State, "observer", op, "", value, arena.name(place));
}

fn recovered(arena: &Arena, what: &str, done: bool) {
    arena.recorder.add(Kind::State, "observer", Op::Recovered, what, json!({"done": done}), "");
}

/// Waits in parallel until there is one leader, clients are served, route tables match the
/// subscriptions, and links run again (P12). Records when each condition is met.
pub(crate) fn recovery(arena: &Arena, limit: Duration) {
    let wait = |what: &'static str, is_recovered: &dyn Fn() -> bool| {
        let begun = Instant::now();
        let mut done = is_recovered();
        while !done && begun.elapsed() < limit {
            thread::sleep(Duration::from_millis(150));
            done = is_recovered();
        }
        recovered(arena, what, done);
    };
    thread::scope(|scope| {
        scope.spawn(|| wait("leader", &|| one_leader(arena)));
        scope.spawn(|| wait("clients", &|| clients_served(arena)));
        if !arena.plan.release_build {
            scope.spawn(|| wait("routes", &|| routes_equal(arena)));
        }
        if arena.plan.remote_nodes > 0 {
            scope.spawn(|| wait("link", &|| links_run(arena)));
        }
    });
}

fn one_leader(arena: &Arena) -> bool {
    let places = arena.grid.in_cluster("a");
    let leaders: Option<Vec<Value>> = places
        .iter()
        .map(|place| arena.grid.state_within(*place, ASK).ok().map(|state| state["leader"].clone()))
        .collect();
    leaders.is_some_and(|all| all.iter().all(|l| !l.is_null() && *l == all[0]))
}

fn clients_served(arena: &Arena) -> bool {
    arena
        .grid
        .remaining()
        .all(|place| ping(arena.grid.mqtt_port(place), &format!("observer-{place}")))
}

/// Whether each half of the link between the clusters is reported as running.
pub(crate) fn links_run(arena: &Arena) -> bool {
    arena.plan.link.halves().iter().all(|link| link_runs(arena, *link))
}

/// Whether a link is reported as running on every node of the cluster that configures it.
pub(crate) fn link_runs(arena: &Arena, link: (&str, &str)) -> bool {
    let status = link_report(arena, link, "").unwrap_or_default();
    let nodes = status["node_status"].as_array().into_iter().flatten();
    nodes.filter(|node| node["status"] == "running").count() >= arena.grid.in_cluster(link.0).len()
}

/// The status of a link, or with the `suffix` `/metrics` its metrics.
pub(crate) fn link_report(
    arena: &Arena,
    (cluster, link): (&str, &str),
    suffix: &str,
) -> anyhow::Result<Value> {
    let rest = arena.grid.direct(arena.grid.in_cluster(cluster)[0], SESSIONS_ASK);
    rest.get(&format!("/cluster/links/{link}{suffix}"))?.expect(200)
}

/// Records the route tables of all nodes, and returns whether they match the live subscriptions.
fn routes_equal(arena: &Arena) -> bool {
    let asked = ["a", "b"].map(|cluster| arena.grid.in_cluster(cluster).first().copied());
    asked.into_iter().flatten().for_each(|place| sessions(arena, place));
    let mut all = true;
    for place in arena.grid.remaining() {
        match arena.grid.direct(place, ASK).get("/debug/routes").and_then(|a| a.expect(200)) {
            Ok(table) => note(arena, Op::Routes, place, named(arena, place, &table)),
            Err(_) => all = false,
        }
    }
    let is_message = |op| matches!(op, Op::Publish | Op::Deliver | Op::Write | Op::Seen);
    all && check::routes_hold(&arena.recorder.select(|it| !is_message(it.op)), &arena.plan)
}

/// Converts a node name in the cluster of `place` to that of the history: `n1@127.0.0.1` in cluster
/// `a` becomes `a/n1`.
fn history_name(arena: &Arena, place: usize, node: &Value) -> Value {
    let (cluster, text) = (&arena.grid.places[place].cluster, node.as_str().unwrap_or_default());
    json!(format!("{cluster}/{}", text.split('@').next().unwrap_or_default()))
}

/// Converts the node names in a route table to those of the history.
fn named(arena: &Arena, place: usize, table: &Value) -> Value {
    let name = |node: &Value| history_name(arena, place, node);
    let empty = Map::new();
    let rows = table.as_object().unwrap_or(&empty).iter();
    rows.filter(|(filter, _)| !filter.starts_with('$') || filter.starts_with("$share/"))
        .map(|(filter, nodes)| {
            let nodes: Value = nodes.as_array().into_iter().flatten().map(name).collect();
            (filter.clone(), nodes)
        })
        .collect::<Map<_, _>>()
        .into()
}

/// Records the final route tables, counters and retained values of all nodes. A wrong device state
/// is read again for a while, because a retained sync may still repair it.
pub(crate) fn record_final_state(arena: &Arena) {
    routes_equal(arena);
    arena.grid.in_cluster("a").into_iter().for_each(|it| usage::record_counters(arena, it));
    let (begun, mut read) = (Instant::now(), record_retained(arena));
    while begun.elapsed() < REPAIR_LIMIT
        && (read.is_err() || !check::state_holds(&arena.recorder.history(), &arena.plan))
    {
        thread::sleep(SESSIONS_SAMPLE);
        read = record_retained(arena);
    }
    if let Err(error) = read {
        arena.recorder.incomplete(&format!("the retained values cannot be read: {error:#}"));
    }
}

fn record_retained(arena: &Arena) -> anyhow::Result<()> {
    for link in arena.plan.link.halves().iter().filter(|_| arena.plan.has(Feature::RetainedSync)) {
        let sync = link_report(arena, *link, "")?["retained_sync"].take();
        note(arena, Op::RetainedSync, arena.grid.in_cluster(link.0)[0], sync);
    }
    for place in arena.grid.remaining() {
        note(arena, Op::Retained, place, retained(arena.grid.mqtt_port(place))?);
    }
    Ok(())
}

/// The retained values that a new subscriber receives.
fn retained(port: u16) -> anyhow::Result<Value> {
    let mut client = Client::simple(port, "observer-late")?;
    client.subscribe("r/#", 0)?;
    client.subscribe(DEVICE_FILTER, 0)?;
    let mut values = Map::new();
    client.send_packet(0xc0, &[])?;
    let mut quiet = Instant::now() + Duration::from_millis(500);
    while let Some(left) = quiet.checked_duration_since(Instant::now()) {
        if let Ok(Some(Packet::Publish { topic, payload, .. })) = client.receive(left) {
            values.insert(topic, serde_json::from_slice(&payload)?);
            quiet = Instant::now() + Duration::from_millis(500);
        }
    }
    Ok(values.into())
}

/// Records the resource usage and logged errors of each node process.
pub(crate) fn health(arena: &Arena) {
    for place in arena.grid.remaining() {
        let node = arena.grid.node(place);
        let (pid, fatal, log) = (node.pid().unwrap_or(0), node.fatal_line(), node.log());
        drop(node);
        let errors = log.lines().filter(|line| line.contains(" ERROR ")).count();
        let minutes = f64::from(u32::try_from(arena.plan.faults_ms).unwrap_or(60_000)) / 60_000.0;
        let field = |name| process_status(pid, name);
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
        let value = json!({
            "pid": pid, "fatal": fatal, "descriptors": descriptors,
            "threads": field("Threads:"), "rss_kib": field("VmRSS:"),
            "errors_per_minute": (errors as f64 / minutes.max(1.0)) as u64,
        });
        note(arena, Op::Health, place, value);
    }
}
