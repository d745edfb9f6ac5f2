//! `cargo xtask cost`: instructions of the steps that every message takes, against those on file, so
//! that speed does not erode unnoticed. Callgrind counts them, the same on a busy machine as on a quiet
//! one; what the allocator and hash seeds add stays well below the tolerance.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};

use crate::{cargo, root};

const BASELINE: &str = "bench/cost/baseline.txt";
const PROGRAM: &str = "target/cost/spanmq-cost";
/// A step may cost so much more than on file, in percent.
const TOLERANCE_PERCENT: f64 = 5.0;
/// Counted are the rounds between the two, which leaves start and set-up out.
const ROUNDS: [u64; 2] = [200, 1_200];

/// Measures all steps; with `update` they become the baseline.
pub(crate) fn run(update: bool) -> anyhow::Result<()> {
    cargo(&["build", "--quiet", "--profile", "cost", "--package", "spanmq-cost"])?;
    let steps = output(Command::new(root().join(PROGRAM)))?;
    let mut now = BTreeMap::new();
    for step in steps.lines() {
        now.insert(step.to_owned(), instructions(step)?);
    }
    let file = root().join(BASELINE);
    if update {
        let lines = now.iter().map(|(step, count)| format!("{step} {count}\n"));
        return Ok(std::fs::write(file, lines.collect::<String>())?);
    }
    let wrong = compare(&read(&file)?, &now);
    if !wrong.is_empty() {
        bail!(
            "instructions per step:\n  {}\nWhere that is meant, `cargo xtask cost --update` renews \
             {BASELINE}; say in the commit what the cost buys.",
            wrong.join("\n  ")
        );
    }
    Ok(())
}

/// Instructions of one round.
fn instructions(step: &str) -> anyhow::Result<u64> {
    let [few, many] = ROUNDS.map(|rounds| collected(step, rounds));
    Ok((many?.saturating_sub(few?)) / (ROUNDS[1] - ROUNDS[0]))
}

fn collected(step: &str, rounds: u64) -> anyhow::Result<u64> {
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--tool=callgrind", "--callgrind-out-file=/dev/null"]);
    valgrind.arg(root().join(PROGRAM)).args([step, &rounds.to_string()]);
    let output = valgrind.output().context("cannot start valgrind; install it")?;
    let text = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{step} did not come to its end:\n{text}");
    let count =
        text.lines().find_map(|line| line.split_once("Collected : ")?.1.trim().parse().ok());
    count.with_context(|| format!("valgrind did not count {step}:\n{text}"))
}

fn output(mut command: Command) -> anyhow::Result<String> {
    Ok(String::from_utf8(command.output()?.stdout)?)
}

fn read(file: &Path) -> anyhow::Result<BTreeMap<String, u64>> {
    let text = std::fs::read_to_string(file).with_context(|| format!("{}", file.display()))?;
    let line = |line: &str| {
        let (step, count) = line.split_once(' ')?;
        Some((step.to_owned(), count.parse().ok()?))
    };
    text.lines().map(|text| line(text).with_context(|| format!("{text:?} in {BASELINE}"))).collect()
}

fn compare(before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> Vec<String> {
    let mut wrong = Vec::new();
    for (step, count) in now {
        let Some(base) = before.get(step) else {
            wrong.push(format!("{step}: {count}, not on file"));
            continue;
        };
        let change = (*count as f64 / *base as f64 - 1.0) * 100.0;
        println!("{step:<20} {count:>9} instructions, {change:+.1} % of {base}");
        if change > TOLERANCE_PERCENT {
            wrong.push(format!("{step}: {count} instead of {base} ({change:+.1} %)"));
        }
    }
    let gone = before.keys().filter(|step| !now.contains_key(*step));
    wrong.extend(gone.map(|step| format!("{step}: on file, but not measured")));
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    fn costs(all: &[(&str, u64)]) -> BTreeMap<String, u64> {
        all.iter().map(|(step, count)| ((*step).to_owned(), *count)).collect()
    }

    #[test]
    fn a_step_that_costs_more_than_the_tolerance_is_named_and_a_cheaper_one_is_not() {
        let before = costs(&[("a", 1_000), ("b", 1_000), ("c", 1_000)]);
        let now = costs(&[("a", 1_049), ("b", 1_051), ("c", 500)]);
        assert_eq!(compare(&before, &now), ["b: 1051 instead of 1000 (+5.1 %)"]);
    }

    #[test]
    fn a_step_that_is_new_or_gone_needs_a_new_baseline() {
        let wrong = compare(&costs(&[("old", 1)]), &costs(&[("new", 1)]));
        assert_eq!(wrong, ["new: 1, not on file", "old: on file, but not measured"]);
    }
}
