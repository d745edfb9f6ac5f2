//! `--target FILE`: runs the suite's clients against an external MQTT cluster, whose faults the
//! user injects. Only the clients' view is checked: no loss, no duplicates and no reordering.

use std::collections::BTreeMap;
use std::fs;
use std::io::BufWriter;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde::Deserialize;
use serde_json::json;

use super::arena::Arena;
use super::grid::Grid;
use super::history::{Event, Kind, Op};
use super::plan::{Plan, Workload};
use super::report::Done;
use super::run::under_load;
use super::wait::{crossed, drained};
use super::{check, history, report};
use crate::client::{Client, Connect};

/// The TOML file given to `--target`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Target {
    /// Plain MQTT listeners, `HOST:PORT`, one for each node.
    mqtt: Vec<String>,
    /// The listeners of a linked cluster, to check delivery over the link too. Both links must
    /// carry `BELOW/x/#`.
    #[serde(default)]
    remote: Vec<String>,
    /// The prefix of all topics. No other client may publish under it. Default: `chaos`.
    #[serde(default = "below")]
    below: String,
    username: Option<String>,
    #[serde(default)]
    password: String,
    /// Duration of the load, in seconds. Default: 60.
    #[serde(default = "seconds")]
    seconds: u64,
}

fn below() -> String {
    "chaos".into()
}

fn seconds() -> u64 {
    60
}

impl Target {
    /// Reads and validates a target file.
    ///
    /// # Errors
    /// If the file cannot be read, is invalid, or lists no node.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = fs::read_to_string(path)
            .with_context(|| format!("cannot read the target {}", path.display()))?;
        let target: Self = toml::from_str(&text)
            .map_err(|error| anyhow::anyhow!("{}: {}", path.display(), error.message()))?;
        anyhow::ensure!(
            !target.mqtt.is_empty(),
            "{}: mqtt names no node; write mqtt = [\"HOST:1883\"]",
            path.display()
        );
        Ok(target)
    }

    fn plan(&self) -> Plan {
        let mut workloads = vec![Workload::Seq, Workload::Shared];
        workloads.extend((!self.remote.is_empty()).then_some(Workload::Link));
        Plan {
            nodes: self.mqtt.len(),
            remote_nodes: self.remote.len(),
            workloads,
            below: format!("{}/", self.below),
            moves: self.mqtt.len() > 1,
            warm_ms: self.seconds * 1_000,
            ..Plan::default()
        }
    }

    fn grid(&self) -> anyhow::Result<Grid> {
        let mut nodes = Vec::new();
        for (cluster, names) in [("a", &self.mqtt), ("b", &self.remote)] {
            for name in names {
                nodes.push((cluster, address(name)?));
            }
        }
        let mut grid = Grid::external(&nodes)?;
        grid.login = self.username.clone().map(|name| (name, self.password.clone()));
        Ok(grid)
    }
}

fn address(name: &str) -> anyhow::Result<SocketAddr> {
    let found = name.to_socket_addrs().with_context(|| format!("{name:?} is not HOST:PORT"))?;
    found.into_iter().next().with_context(|| format!("{name:?} has no address"))
}

/// Runs the load and checks its history. All output goes to `dir`, which is emptied first.
///
/// # Errors
/// When a node cannot be reached at the beginning, or files cannot be written.
pub fn run(target: &Target, dir: &Path, progress: &(dyn Fn(&str) + Sync)) -> anyhow::Result<Done> {
    let begun = Instant::now();
    let plan = target.plan();
    let grid = target.grid()?;
    for (place, of) in grid.places.iter().enumerate() {
        probe(&grid, place).with_context(|| format!("cannot connect to {}", of.name))?;
    }
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    fs::create_dir_all(dir)?;
    fs::write(dir.join("plan.json"), serde_json::to_vec_pretty(&plan)?)?;
    let arena = Arena::new(plan.clone(), grid);
    let performed = under_load(&arena, || {
        if !target.remote.is_empty() {
            crossed(&arena, 0, || true)?;
        }
        progress(&format!("load for {} s", target.seconds));
        arena.recorder.phase("load");
        thread::sleep(Duration::from_secs(target.seconds));
        arena.set_healed();
        arena.recorder.phase("drain");
        arena.set_drain();
        progress("draining");
        drained(&arena);
        arena.recorder.phase("done");
        Ok(())
    });
    let history = with_outages(arena.recorder.history());
    history::write(&history, BufWriter::new(fs::File::create(dir.join("history.jsonl"))?))?;
    performed?;
    delete_sessions(&arena);
    let findings = check::all(&history, &plan);
    let done = Done { plan, findings, dir: dir.to_owned(), took: begun.elapsed() };
    report::write(&done, &history)?;
    Ok(done)
}

/// Adds inferred node outages to the history, because the suite does not know which faults the user
/// injected. A node counts as down from the first unanswered connect to the next successful one. In
/// that interval, the checkers tolerate what they tolerate for a killed node.
fn with_outages(mut history: Vec<Event>) -> Vec<Event> {
    let mut away: BTreeMap<String, Event> = BTreeMap::new();
    let mut found = Vec::new();
    for event in history.iter().filter(|event| event.op == Op::Connect) {
        let known = away.contains_key(&event.node);
        let op = match event.kind {
            Kind::Info if !known => Op::Fault,
            Kind::Ok if known => Op::Healed,
            _ => continue,
        };
        let key = away.get(&event.node).map_or_else(|| found.len().to_string(), |e| e.key.clone());
        let value =
            json!({"fault": "N8 nobody there", "affected": [event.node], "effective": true});
        let (proc, node) = ("outside".to_owned(), String::new());
        let inferred = Event { kind: Kind::Nemesis, proc, op, key, value, node, ..event.clone() };
        if op == Op::Fault {
            away.insert(event.node.clone(), inferred.clone());
        } else {
            away.remove(&event.node);
        }
        found.push(inferred);
    }
    history.extend(found);
    history.sort_by_key(|event| event.t_us);
    history
}

fn with_login(grid: &Grid, connect: Connect) -> Connect {
    match &grid.login {
        Some((username, password)) => connect.login(username, password),
        None => connect,
    }
}

fn probe(grid: &Grid, place: usize) -> anyhow::Result<()> {
    let connect = with_login(grid, Connect::new("chaos-probe"));
    Client::connect(grid.mqtt_port(place), &connect)?.0.disconnect()
}

/// Deletes the persistent sessions of the suite's clients, by connecting with a clean start.
fn delete_sessions(arena: &Arena) {
    let history = arena.recorder.history();
    let mut names: Vec<(&str, &str)> = history
        .iter()
        .filter(|event| event.op == Op::Connect && event.flag("persistent"))
        .map(|event| (event.proc.as_str(), event.cluster()))
        .collect();
    names.sort_unstable();
    names.dedup();
    for (name, cluster) in names {
        let place = arena.grid.in_cluster(cluster).first().copied().unwrap_or(0);
        let connect = with_login(&arena.grid, Connect::new(name));
        let ended = Client::connect(arena.grid.mqtt_port(place), &connect);
        // Ignore failure: a session that cannot be deleted now expires within an hour.
        let _ = ended.and_then(|(client, _)| client.disconnect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::history::build::event;

    #[test]
    fn target_file_is_parsed_and_errors_name_the_problem() -> anyhow::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(file.path(), "mqtt = [\"127.0.0.1:1\"]\nseconds = 5\n")?;
        let plan = Target::read(file.path())?.plan();
        assert_eq!((plan.nodes, plan.warm_ms, &*plan.below), (1, 5_000, "chaos/"));
        for (text, expected) in [("mqtt = []", "names no node"), ("host = 1", "unknown field")] {
            fs::write(file.path(), text)?;
            let error = Target::read(file.path()).expect_err(text).to_string();
            assert!(error.contains(expected), "{error}");
        }
        Ok(())
    }

    #[test]
    fn inferred_outage_lasts_until_the_next_successful_connect() {
        let connect = |at, kind, node| event(at, kind, "c", Op::Connect, "", json!({})).on(node);
        let history = with_outages(vec![
            connect(1, Kind::Ok, "a/1"),
            connect(2, Kind::Info, "a/1"),
            connect(3, Kind::Info, "a/1"),
            connect(4, Kind::Info, "a/2"),
            connect(5, Kind::Ok, "a/1"),
            connect(6, Kind::Ok, "a/1"),
        ]);
        let windows: Vec<_> =
            history::faults(&history).iter().map(|(from, until, _)| (*from, *until)).collect();
        assert_eq!(windows, [(2_000, 5_000), (4_000, u64::MAX)]);
    }
}
