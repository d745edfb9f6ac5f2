//! `bench compare`: single brokers side by side, without and with TLS, in one table.

use std::time::Duration;

use crate::broker::{Broker, Recipe};
use crate::ranking::Best::{self, High, Low};
use crate::report::Numbers;
use crate::wire::Version;
use crate::{handshakes, ranking, realistic, retained, workload};

/// The table rows: workload, name of the measured value, whether low or high is better, and label.
const ROWS: &[(&str, &str, Best, &str)] = &[
    ("q0", "cpu", Low, "50 pairs, QoS 0, µs"),
    ("q1", "cpu", Low, "50 pairs, QoS 1, µs"),
    ("pp", "cpu", Low, "one message in flight, µs"),
    ("fan", "cpu", Low, "1 to 1,000, µs"),
    ("fanin", "cpu", Low, "1,000 to a shared group of 10, QoS 1, µs"),
    ("lat", "cpu", Low, "QoS 1 at 5,000/s, µs"),
    ("lat", "p99", Low, "p99 latency, ms"),
    ("big", "cpu", Low, "64 KiB, QoS 1, µs"),
    ("conn", "rate", High, "10,000 connects, per second"),
    ("conn", "memory", Low, "memory of each, KB"),
    ("sub", "cpu", Low, "100,000 subscriptions, µs"),
    ("ret", "stored/s", High, "10,000 retained from 100 clients, stored per second"),
    ("ret", "replayed/s", High, "replayed per second"),
    ("ret1k", "stored/s", High, "stored from 1,000 clients, per second"),
    ("load", "stored/s", High, "10,000 retained from one client, 100 in flight, per second"),
    ("load1k", "stored/s", High, "the same with 1,000 in flight, per second"),
    ("hs", "rate", High, "2,000 full handshakes, per second"),
    ("hs", "cpu", Low, "full handshake, µs"),
    ("hs", "resumed rate", High, "2,000 resumptions, per second"),
    ("hs", "resumed cpu", Low, "resumption, µs"),
];

/// The rows of one workload, as in [`ROWS`].
fn rows(workload: &str) -> Vec<(&'static str, Best, &'static str)> {
    let listed = ROWS.iter().filter(|row| row.0 == workload).map(|row| (row.1, row.2, row.3));
    let realistic = realistic::WORKLOADS.iter().filter(|it| it.0 == workload);
    listed.chain(realistic.map(|it| ("cpu", Low, it.1))).collect()
}

/// The workloads selected by `names`, each with a flag that says whether it runs over TLS. The
/// realistic workloads run only if they are named.
pub(crate) fn select(names: &[String]) -> anyhow::Result<Vec<(&'static str, bool)>> {
    if names.iter().any(|name| name == realistic::GROUP || realistic::contains(name)) {
        return Ok(realistic::select(names)?.map(|workload| (workload, false)).collect());
    }
    let mut known: Vec<&str> = ROWS.iter().map(|row| row.0).collect();
    known.dedup();
    let transports = ["plain", "tls"];
    for name in names {
        let is_known = known.iter().chain(&transports).any(|known| known == name);
        anyhow::ensure!(is_known, "no row {name:?}; there are {}, plain, tls", known.join(", "));
    }
    let named = |word: &&str| names.iter().any(|name| name == word);
    let wants = |word: &str, among: &[&str]| named(&word) || !among.iter().any(named);
    let mut chosen = Vec::new();
    for transport in transports.into_iter().filter(|word| wants(word, &transports)) {
        let workloads = known.iter().filter(|word| wants(word, &known));
        chosen.extend(workloads.map(|workload| (*workload, transport == "tls")));
    }
    chosen.retain(|run| *run != ("hs", false));
    anyhow::ensure!(!chosen.is_empty(), "hs needs TLS; leave out `plain`");
    Ok(chosen)
}

/// Returns the table and a list of the failed runs. A failed run does not abort the others.
pub(crate) fn run(
    chosen: &[(&str, bool)],
    recipes: &[Recipe],
    rounds: usize,
    version: Version,
    length: Duration,
) -> (String, Vec<String>) {
    let title = |recipe: &Recipe| recipe.title().replace("spanmq", "SpanMQ");
    let mut table = ranking::header(&recipes.iter().map(title).collect::<Vec<_>>());
    let (mut failures, builds) =
        (Vec::new(), 1 + usize::from(recipes.iter().any(Recipe::is_packaged)));
    for &(workload, is_tls) in chosen {
        let name = format!("{}{workload}", if is_tls { "TLS " } else { "" });
        let mut runs = vec![Vec::new(); recipes.len()];
        for round in 1..=rounds {
            let brokers = recipes.iter().zip(&mut runs);
            for (recipe, runs) in brokers.filter(|(recipe, _)| can_run(recipe, workload, is_tls)) {
                eprintln!("{name}, round {round} of {rounds}: {}", recipe.name);
                let numbers = once(workload, recipe, is_tls, version, length);
                runs.push(numbers.unwrap_or_else(|error| {
                    failures.push(format!("{name}, {}: {error:#}", recipe.name));
                    Vec::new()
                }));
            }
        }
        for (figure, best, label) in rows(workload) {
            let pick = |run: &Numbers| run.iter().find(|n| n.0 == figure).map_or(f64::NAN, |n| n.1);
            let values = runs.iter().map(|runs| runs.iter().map(pick).collect()).collect();
            table += &ranking::row(&format!("{name}: {label}"), best, builds, values);
        }
    }
    (table, failures)
}

fn can_run(recipe: &Recipe, workload: &str, is_tls: bool) -> bool {
    (!is_tls || recipe.tls.is_some())
        && realistic::plan(workload).is_none_or(|plan| plan.skip_reason(recipe).is_none())
}

fn once(
    workload: &str,
    recipe: &Recipe,
    is_tls: bool,
    version: Version,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let store =
        |publishers| retained::run(&Broker::start_with(recipe, is_tls)?, version, publishers);
    let outcome = match workload {
        "ret" => return store(retained::DEVICES),
        "ret1k" => return store(retained::DEVICES_1K),
        "load" => return store(retained::LOADER),
        "load1k" => return store(retained::LOADER_1K),
        "hs" => return handshakes::run(&Broker::start_with(recipe, is_tls)?, version),
        _ => match realistic::plan(workload) {
            Some(plan) => plan.run(workload, recipe, version, length)?,
            None => workload::run(workload, recipe, is_tls, version, length)?,
        },
    };
    let mut numbers = vec![("cpu", outcome.cpu_us_each), ("rate", outcome.per_second)];
    numbers.extend(outcome.latency_us.map(|[_, p99, _]| ("p99", p99 as f64 / 1e3)));
    numbers.extend(outcome.bytes_each.map(|bytes| ("memory", bytes / 1e3)));
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_select_workloads_by_name_and_can_restrict_them_to_plain_or_tls() {
        let of = |text: &str| {
            select(&text.split_whitespace().map(String::from).collect::<Vec<_>>()).ok()
        };
        assert_eq!(of("").map(|all| all.len()), Some(27));
        assert_eq!(of("hs q0"), Some(vec![("q0", false), ("q0", true), ("hs", true)]));
        assert_eq!(of("lat plain"), Some(vec![("lat", false)]));
        assert_eq!(of("hs plain"), None);
        assert_eq!(of("q9"), None);
        assert_eq!(of("realistic").map(|all| all.len()), Some(realistic::WORKLOADS.len()));
        assert_eq!(of("rws r0"), Some(vec![("r0", false), ("rws", false)]));
        assert_eq!(of("r0 q0"), None);
    }
}
