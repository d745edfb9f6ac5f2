//! `bench train`: the training traffic for the profile-guided build of `cargo xtask binary`.
//! The [realistic workloads](crate::realistic) must stay out of it.

use std::time::Duration;

use anyhow::ensure;
use clap::Parser as _;

use crate::broker::Recipe;
use crate::cluster::growth;
use crate::proxy::Cut;
use crate::wire::Version;
use crate::{across, compare, habits, workload};

/// Single-broker workloads to train with, in addition to those that `bench compare` runs.
const SINGLE: [&str; 2] = ["q2", "wild"];
/// Workloads of persistent sessions, clusters and links.
const ACROSS: [&str; 13] = [
    "dur", "x0", "x1", "xmix1", "xlat0", "xlat1", "xsub", "xconn", "xcopy", "l0", "l1", "llat",
    "lboot",
];
const LENGTH: Duration = Duration::from_secs(1);

/// Runs each workload once with each MQTT version, and discards the results.
pub(crate) fn run(binary: &str) -> anyhow::Result<()> {
    let recipes = [Recipe::spanmq(binary)];
    let (routes, cut) = (vec![100_000], Cut::Silent);
    let growth = growth::Options::parse_from(["defaults"]);
    let options = across::Options {
        baseline: None,
        three: false,
        rabbitmq: false,
        routes,
        cut,
        cut_seconds: 0,
        row: None,
        growth,
        habits: habits::Options::parse_from(["defaults"]),
    };
    for version in [Version::V311, Version::V5] {
        let (_, failures) = compare::run(&compare::select(&[])?, &recipes, 1, version, LENGTH);
        ensure!(failures.is_empty(), "these runs failed:\n{}", failures.join("\n"));
        for name in SINGLE {
            eprintln!("{name}");
            workload::run(name, &recipes[0], false, version, LENGTH)?;
        }
        for name in ACROSS {
            for setup in across::setups(name, binary, &recipes, &options) {
                eprintln!("{name}: {}", setup.name());
                across::run(name, &setup, version, LENGTH, &options)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_training_workloads_exist() {
        assert!(SINGLE.iter().all(|name| workload::WORKLOADS.iter().any(|it| it.0 == *name)));
        assert!(ACROSS.iter().all(|name| across::workloads().any(|it| it.0 == *name)));
    }

    #[test]
    fn no_realistic_workload_is_used_for_training() {
        let compared =
            compare::select(&[]).expect("the default rows").into_iter().map(|(name, _)| name);
        for name in compared.chain(SINGLE).chain(ACROSS) {
            assert!(!crate::realistic::contains(name), "{name} must not train the profile");
        }
    }
}
