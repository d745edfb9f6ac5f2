//! Samples what the nodes use and what they report about themselves, for the checks of bounds and
//! honesty.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use serde_json::{Value, json};

use super::arena::Arena;
use super::grid::Hop;
use super::history::{Kind, LinkUsage, Op, Usage};
use super::workload::ping;

const SAMPLE: Duration = Duration::from_secs(1);
const ASK: Duration = Duration::from_secs(2);

/// Samples one node of cluster `a` until the run ends.
pub(super) fn sample(arena: &Arena, place: usize) {
    let (rest, port) = (arena.grid.direct(place, ASK), arena.grid.node(place).mqtt_port());
    while !arena.done() {
        record(arena, place, arena.grid.in_cluster("a")[0] == place);
        let pid = arena.grid.node(place).pid();
        let ready = rest.get("/readyz").is_ok_and(|answer| answer.status == 200);
        let admits = ready && ping(port, &format!("observer-ready-{place}"));
        let mut alarms = ["node_slow", "cluster_overloaded"].into_iter();
        let has_alarm = ready && !admits && alarms.any(|it| has_alarm(arena, place, it));
        let value = json!({"pid": pid, "ready": ready, "admits": admits, "has_alarm": has_alarm});
        note(arena, Op::Readiness, place, value);
        thread::sleep(SAMPLE);
    }
}

/// Whether the node `place` says that it has the alarm `name`.
pub(super) fn has_alarm(arena: &Arena, place: usize, name: &str) -> bool {
    let nodes = arena.grid.direct(place, ASK * 4).nodes_with_alarm(name);
    nodes.is_ok_and(|it| it.contains(&arena.grid.node(place).options.name))
}

/// Records a node's counters, which are lost when its process ends.
pub(super) fn record_counters(arena: &Arena, place: usize) {
    record(arena, place, false);
}

fn note(arena: &Arena, op: Op, place: usize, value: Value) {
    arena.recorder.add(Kind::State, "observer", op, "", value, arena.name(place));
}

/// Records a node's usage. With `whole_cluster`, it adds the reports for which a node asks all
/// others.
fn record(arena: &Arena, place: usize, whole_cluster: bool) {
    let (grid, rest) = (&arena.grid, arena.grid.direct(place, ASK));
    let Some(pid) = grid.node(place).pid() else { return };
    let metrics = rest.get("/prometheus/stats").map(|answer| answer.text).unwrap_or_default();
    let report = |path: &str| {
        let answer = whole_cluster.then(|| rest.get(path)?.expect(200));
        answer.and_then(Result::ok).unwrap_or_default()
    };
    let homes = report("/cluster/homes")["homes"].take();
    let is_spare = |home: &&Value| home["name"].as_str().is_some_and(|it| it.ends_with("/spare"));
    let link = |(_, name): (_, &str)| {
        let label = format!("link=\"{name}\"");
        let dropped =
            |reason| sum(&metrics, "cluster_link_forward_dropped_total", &[&label, reason]);
        let shown =
            &report(&format!("/cluster/links/link/{name}/metrics"))["metrics"]["forwarding"];
        let usage = LinkUsage {
            shown_dropped: ["dropped", "failed"].iter().map(|it| shown[it].as_u64()).sum(),
            is_running: report(&format!("/cluster/links/{name}"))["status"] == "running",
            overflowed: dropped("queue_full"),
            given_up: dropped("") + sum(&metrics, "cluster_link_forward_failed_total", &[&label]),
        };
        (name.to_owned(), usage)
    };
    let data = grid.dir(place).join("data");
    let to_remote = |hop| matches!(hop, Hop::Link { to } if grid.places[to].cluster == "b");
    let usage = Usage {
        pid,
        memory_bytes: process_status(pid, "VmRSS:").unwrap_or(0) << 10,
        threads: process_status(pid, "Threads:").unwrap_or(0),
        cores: thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
        data_bytes: size(&data),
        link_file_bytes: size(&data.join("links")),
        link_held_bytes: (!metrics.is_empty())
            .then(|| sum(&metrics, "cluster_link_forward_queuing_bytes", &[])),
        homes: homes.as_array().into_iter().flatten().filter(|it| !is_spare(it)).count() as u64,
        home_moves: sum(&metrics, "home_moves_total", &[])
            + sum(&metrics, "home_takeovers_total", &[]),
        queue_drops: ["evicted", "queue_full"]
            .iter()
            .map(|it| sum(&metrics, "messages_dropped_total", &[it]))
            .sum(),
        lost_when_full: sum(&metrics, "messages_lost_total", &["queue_full"]),
        lost_by_disconnect: sum(&metrics, "messages_lost_total", &["disconnected"]),
        links: arena.plan.links().filter(|(cluster, _)| *cluster == "a").map(link).collect(),
        line_bytes: grid.effect(to_remote).request_bytes,
    };
    note(arena, Op::Usage, place, json!(usage));
}

/// The sum of the series of the metric `spanmq_NAME` whose labels contain all of `labels`.
fn sum(metrics: &str, name: &str, labels: &[&str]) -> u64 {
    let series = metrics.lines().filter_map(|it| it.strip_prefix("spanmq_")?.strip_prefix(name));
    let chosen = series.filter(|line| labels.iter().all(|label| line.contains(label)));
    chosen.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

/// The number in the line `field` of `/proc/PID/status`.
#[must_use]
pub fn process_status(pid: u32, field: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status
        .lines()
        .find_map(|line| line.strip_prefix(field))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// The bytes of all files below `dir`.
#[must_use]
pub fn size(dir: &Path) -> u64 {
    let of_entry = |entry: fs::DirEntry| {
        entry.metadata().map_or(0, |it| if it.is_dir() { size(&entry.path()) } else { it.len() })
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(of_entry).sum()
}
