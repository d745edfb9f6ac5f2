//! `cargo xtask cost`: compares the instruction counts of the hot path's steps with a stored
//! baseline, to catch performance regressions. Callgrind's counts do not depend on machine load,
//! and the noise from the allocator and hash seeds stays well below the tolerance.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};

use crate::{cargo, root};

const BASELINE: &str = "bench/cost/baseline.txt";
const PROGRAM: &str = "target/cost/spanmq-cost";
/// How far a benchmark step's instruction count may exceed its baseline, in percent.
const TOLERANCE_PERCENT: f64 = 5.0;
/// Two iteration counts for each benchmark step. The difference of the runs cancels out the setup.
const ROUNDS: [u64; 2] = [200, 1_200];

/// Measures all steps and compares them with the baseline. With `update`, replaces the baseline
/// instead.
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
    let problems = compare(&read(&file)?, &now);
    if !problems.is_empty() {
        bail!(
            "instructions per step:\n  {}\nIf intended, `cargo xtask cost --update` updates \
             {BASELINE}; justify the cost in the commit message.",
            problems.join("\n  ")
        );
    }
    Ok(())
}

/// The instruction count of one iteration of the benchmark step `step`.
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
    anyhow::ensure!(output.status.success(), "{step} failed:\n{text}");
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
    let mut problems = Vec::new();
    for (step, count) in now {
        let Some(base) = before.get(step) else {
            problems.push(format!("{step}: {count}, not in the baseline"));
            continue;
        };
        let change = (*count as f64 / *base as f64 - 1.0) * 100.0;
        println!("{step:<20} {count:>9} instructions, {change:+.1} % of {base}");
        if change > TOLERANCE_PERCENT {
            problems.push(format!("{step}: {count} instead of {base} ({change:+.1} %)"));
        }
    }
    let removed = before.keys().filter(|step| !now.contains_key(*step));
    problems.extend(removed.map(|step| format!("{step}: in the baseline, but not measured")));
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn costs(all: &[(&str, u64)]) -> BTreeMap<String, u64> {
        all.iter().map(|(step, count)| ((*step).to_owned(), *count)).collect()
    }

    #[test]
    fn cost_check_reports_only_instruction_counts_above_baseline_plus_tolerance() {
        let before = costs(&[("a", 1_000), ("b", 1_000), ("c", 1_000)]);
        let now = costs(&[("a", 1_049), ("b", 1_051), ("c", 500)]);
        assert_eq!(compare(&before, &now), ["b: 1051 instead of 1000 (+5.1 %)"]);
    }

    #[test]
    fn cost_check_fails_if_a_benchmark_step_was_added_or_removed_since_the_baseline() {
        let problems = compare(&costs(&[("old", 1)]), &costs(&[("new", 1)]));
        assert_eq!(
            problems,
            ["new: 1, not in the baseline", "old: in the baseline, but not measured"]
        );
    }
}
