//! The reports of a run: a table for the terminal, `findings.json` and a self-contained HTML page.

mod index;
mod pairs;
mod timeline;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use super::check::{Findings, Symptom, Verdict, Violation};
use super::history::Event;
use super::plan::{Fault, Plan, Step, label};
use super::scenarios::Played;

pub use index::index;
pub use pairs::Pairs;

/// The result of a run, and the folder that holds its files.
pub struct Done {
    pub plan: Plan,
    pub findings: Findings,
    pub dir: PathBuf,
    pub took: Duration,
}

/// One section of the suite's report, such as the simulation or the fixed scenarios.
pub struct Part {
    pub title: &'static str,
    pub verdict: Verdict,
    pub text: String,
}

/// Maximum number of violations of one kind in the terminal and the HTML page. findings.json has all.
const SHOWN_MAX: usize = 3;

/// Writes `findings.json` and `report.html`.
///
/// # Errors
/// When a file cannot be written.
pub fn write(done: &Done, history: &[Event]) -> anyhow::Result<()> {
    fs::write(done.dir.join("findings.json"), serde_json::to_vec_pretty(&done.findings)?)?;
    fs::write(done.dir.join("report.html"), timeline::page(done, history))?;
    Ok(())
}

/// Formats a summary table of all runs, followed by the details of each run.
#[must_use]
pub fn table(runs: &[Done]) -> String {
    let mut text = format!(
        "{:<7} {:>6} {:>6} {:>7} {:>7} {:>7} {:>5} {:>5} {:>5} {:>9}  verdict\n",
        "run", "seed", "faults", "ok", "refused", "unknown", "lost", "dup", "order", "pause ms"
    );
    for done in runs {
        let counts = &done.findings.counts;
        let _ = writeln!(
            text,
            "{:<7} {:>6} {:>6} {:>7} {:>7} {:>7} {:>5} {:>5} {:>5} {:>9}  {:?}",
            done.plan.kind(),
            done.plan.seed,
            counts.faults,
            counts.ok,
            counts.refused,
            counts.unknown,
            counts.lost,
            counts.duplicates,
            counts.order_breaks,
            counts.longest_pause_ms,
            done.findings.verdict,
        );
    }
    for done in runs {
        text.push('\n');
        text.push_str(&details(done));
    }
    text
}

/// Formats the scenario results, one line per scenario.
#[must_use]
pub fn scenarios(all: &[Played]) -> String {
    let mut text = String::from("scenario  seconds  verdict\n");
    for Played { scenario, took, result } in all {
        let (verdict, why) = match result {
            Ok(()) => (Verdict::Pass, String::new()),
            Err((verdict, why)) => (*verdict, format!("\n          {why}")),
        };
        let (name, seconds, what) = (scenario.name, took.as_secs_f64(), scenario.what);
        let _ = writeln!(text, "{name:<9} {seconds:>7.1}  {verdict:?}: {what}{why}");
    }
    text
}

/// Lists the first `shown` violations under each `heading`, and counts the rest.
fn list(
    text: &mut String,
    all: &[Violation],
    shown: usize,
    heading: impl Fn(&Violation) -> String,
) {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    all.iter().for_each(|violation| groups.entry(heading(violation)).or_default().push(violation));
    for (heading, group) in groups {
        for (number, it) in (1..).zip(group.iter().take(shown)) {
            let (at_ms, count) = (it.at_us / 1_000, group.len());
            let _ = writeln!(text, "  {heading} at {at_ms} ms: {} ({number} of {count})", it.text);
        }
    }
}

fn details(done: &Done) -> String {
    let Findings { violations, not_claimed, gaps, counts, .. } = &done.findings;
    let mut text = format!(
        "seed {} ({:.0} s, slowness {:.1}): {}\n",
        done.plan.seed,
        done.took.as_secs_f64(),
        done.plan.slowness,
        done.dir.display()
    );
    let _ = writeln!(text, "  plan: {}", Vec::from_iter(done.plan.labels()).join(" "));
    let recovered: Vec<String> =
        counts.recovered_ms.iter().map(|(what, ms)| format!("{what} {ms} ms")).collect();
    if !recovered.is_empty() {
        let _ = writeln!(text, "  after the heal: {}", recovered.join(", "));
    }
    list(&mut text, violations, SHOWN_MAX, |it| format!("FAIL {}", kind(it)));
    list(&mut text, not_claimed, 1, |it| format!("not promised ({})", label(&it.exemption)));
    for fault in &done.plan.left_out {
        let _ = writeln!(text, "  left out: {fault}");
    }
    for gap in gaps {
        let _ = writeln!(text, "  UNKNOWN {}", gap.text);
    }
    if done.plan.is_external() {
        let _ = writeln!(text, "  judged again: cluster-tests check {}", done.dir.display());
        return text;
    }
    let loses = |step: &Step| matches!(step.fault, Fault::Loss { .. });
    let netns = if done.plan.steps.iter().any(loses) { "--netns " } else { "" };
    let _ = writeln!(
        text,
        "  again: cargo run -p cluster-tests -- {netns}--plan {}",
        done.dir.join("plan.json").display()
    );
    if !violations.is_empty() {
        let _ = writeln!(
            text,
            "  smaller: cargo run -p cluster-tests -- {netns}shrink {}",
            done.dir.display()
        );
    }
    text
}

/// The guarantee and the symptom of a violation, such as `State/stale-will` or `P5`.
#[must_use]
pub fn kind(violation: &Violation) -> String {
    match violation.symptom {
        Symptom::Other => format!("{:?}", violation.promise),
        symptom => format!("{:?}/{}", violation.promise, label(&symptom)),
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('\'', "&#39;")
}
