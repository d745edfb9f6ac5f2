//! Result tables: medians over the rounds, and ratios to a baseline broker or setup.

use std::fmt::Write as _;

use crate::broker::Recipe;
use crate::realistic;
use crate::workload::{Outcome, WORKLOADS};

/// The named measurements of one run. The reports compute ratios from the first one.
pub(crate) type Numbers = Vec<(&'static str, f64)>;

/// The result of running one workload once on one setup (benchmarked variant), as printed by
/// `--json`.
#[derive(Debug, Clone, serde::Serialize)]
pub(crate) struct Run {
    pub(crate) workload: String,
    pub(crate) setup: String,
    pub(crate) numbers: Numbers,
}

pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// One Markdown row per workload and broker. Ratios compare a broker's CPU time with that of the
/// first other broker in `recipes`, unless that broker skipped the workload.
pub(crate) fn table(outcomes: &[Outcome], recipes: &[Recipe]) -> String {
    let mut out = String::from(
        "| workload | broker | operations/s | CPU µs each | ratio | generator µs | memory | bytes each | p50 / p99 / p99.9 ms |\n|---|---|---|---|---|---|---|---|---|\n",
    );
    for (workload, _) in WORKLOADS.iter().chain(realistic::WORKLOADS) {
        let of = |broker: &str| -> Vec<&Outcome> {
            outcomes.iter().filter(|o| o.workload == *workload && o.broker == broker).collect()
        };
        let cpu = |runs: &[&Outcome]| median(runs.iter().map(|o| o.cpu_us_each).collect());
        let other = recipes.iter().skip(1).find(|recipe| !recipe.is_packaged());
        let base = other.map(|r| cpu(&of(&r.name))).filter(|cpu| !cpu.is_nan());
        for recipe in recipes {
            let runs = of(&recipe.name);
            if !runs.is_empty() {
                let _ = writeln!(out, "{}", row(workload, recipe, &runs, cpu(&runs), base));
            }
        }
    }
    out
}

fn row(workload: &str, recipe: &Recipe, runs: &[&Outcome], cpu: f64, base: Option<f64>) -> String {
    let mid = |f: fn(&Outcome) -> f64| median(runs.iter().map(|o| f(o)).collect());
    let ratio = base.map_or_else(|| "–".to_owned(), |p| format!("{:.2}", cpu / p));
    let bytes = match runs.iter().all(|o| o.bytes_each.is_some()) {
        true => format!("{:.0}", mid(|o| o.bytes_each.unwrap_or(0.0))),
        false => "–".to_owned(),
    };
    let latency = match runs.iter().all(|o| o.latency_us.is_some()) {
        true => (0..3)
            .map(|i| median(runs.iter().filter_map(|o| Some(o.latency_us?[i] as f64)).collect()))
            .map(|us| format!("{:.2}", us / 1e3))
            .collect::<Vec<_>>()
            .join(" / "),
        false => "–".to_owned(),
    };
    format!(
        "| {workload} | {} | {:.0} | {cpu:.2} | {ratio} | {:.2} | {:.1} MB | {bytes} | {latency} |",
        recipe.name,
        mid(|o| o.per_second),
        mid(|o| o.generator_cpu_us_each),
        mid(|o| o.memory_bytes as f64) / 1e6,
    )
}

/// One table per workload, with the median measurements of each setup (benchmarked variant). The
/// ratio column divides a setup's first measurement by that of the last setup.
pub(crate) fn numbers(runs: &[Run]) -> String {
    let mut out = String::new();
    let mut workloads: Vec<&str> = runs.iter().map(|run| run.workload.as_str()).collect();
    workloads.sort_unstable();
    workloads.dedup();
    for workload in workloads {
        let of: Vec<&Run> = runs.iter().filter(|run| run.workload == workload).collect();
        let mut setups: Vec<&str> = Vec::new();
        for run in &of {
            if !setups.contains(&run.setup.as_str()) {
                setups.push(&run.setup);
            }
        }
        let names: Vec<&str> = of[0].numbers.iter().map(|(name, _)| *name).collect();
        let _ = writeln!(out, "| {workload} | {} | ratio |", names.join(" | "));
        let _ = writeln!(out, "|---|{}---|", "---|".repeat(names.len()));
        let mid = |setup: &str, column: usize| {
            let ours = of.iter().filter(|run| run.setup == setup);
            median(ours.map(|run| run.numbers[column].1).collect())
        };
        let last = setups.last().copied().unwrap_or_default();
        for setup in &setups {
            let cells = (0..names.len()).map(|column| cell(mid(setup, column)));
            let cells: Vec<String> = cells.collect();
            let ratio = mid(setup, 0) / mid(last, 0);
            let ratio = match setups.len() > 1 && ratio.is_finite() {
                true => format!("{ratio:.2}"),
                false => "–".to_owned(),
            };
            let _ = writeln!(out, "| {setup} | {} | {ratio} |", cells.join(" | "));
        }
        out.push('\n');
    }
    out
}

/// Formats a figure with about three significant digits, and without decimals from 100 up.
pub(crate) fn cell(value: f64) -> String {
    match value.abs() {
        _ if value.is_nan() => "–".to_owned(),
        size if size >= 100.0 || value.fract() == 0.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(setup: &str, first: f64) -> Run {
        let numbers = vec![("CPU µs each", first), ("lost", 0.0)];
        Run { workload: "l1".to_owned(), setup: setup.to_owned(), numbers }
    }

    #[test]
    fn report_ratio_compares_each_setup_with_the_last_by_their_first_measurement() {
        let runs = [run("ours", 5.0), run("peer", 20.0), run("ours", 400.0), run("ours", 4.0)];
        let table = numbers(&runs);
        assert!(table.contains("| l1 | CPU µs each | lost | ratio |"), "{table}");
        assert!(table.contains("| ours | 5 | 0 | 0.25 |"), "{table}");
        assert!(table.contains("| peer | 20 | 0 | 1.00 |"), "{table}");
    }

    #[test]
    fn the_median_of_rounds_ignores_one_outlier() {
        assert!((median(vec![3.0, 900.0, 2.0]) - 3.0).abs() < f64::EPSILON);
    }
}
