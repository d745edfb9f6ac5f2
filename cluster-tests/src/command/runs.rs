//! Plays plans, reads stored runs, and shrinks the plan of a failed one.

use std::collections::BTreeSet;
use std::fs;
use std::io::BufReader;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use cluster_tests::chaos::check::{self, Findings, Verdict};
use cluster_tests::chaos::history;
use cluster_tests::chaos::plan::{Plan, VERSION};
use cluster_tests::chaos::report::{self, Done, Pairs, Part};
use cluster_tests::chaos::run::run;
use cluster_tests::harness::binary;

/// The plans that once found a fault.
const PLANS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/plans");
/// A series ends after this many runs in a row that did not finish, because the cause is then
/// unlikely to be in the plans.
const UNFINISHED_MAX: usize = 3;

/// Returns a function that prints a progress line, with the seconds elapsed since this call.
pub(crate) fn progress(prefix: &str) -> impl Fn(&str) + Sync {
    let begun = Instant::now();
    move |text| eprintln!("{:>6.1}s {prefix}{text}", begun.elapsed().as_secs_f64())
}

pub(crate) fn show(part: &Part) -> Verdict {
    println!("{}", part.text);
    part.verdict
}

/// The runs of one command.
pub(crate) struct Runs<'a> {
    out: &'a Path,
    done: Vec<Done>,
    /// The errors of the runs that did not finish.
    unfinished: Vec<String>,
}

impl<'a> Runs<'a> {
    pub(crate) fn new(out: &'a Path) -> Self {
        Self { out, done: Vec::new(), unfinished: Vec::new() }
    }

    fn play(&self, plan: Plan) -> anyhow::Result<Done> {
        let name = plan.folder();
        run(plan, &self.out.join(&name), &progress(&format!("run {name}: ")))
            .with_context(|| format!("the run {name} did not finish"))
    }

    /// Prints the result of a run, and returns its verdict.
    fn add(&mut self, done: Done) -> Verdict {
        println!("{}", report::table(std::slice::from_ref(&done)));
        let verdict = done.findings.verdict;
        self.done.push(done);
        verdict
    }

    pub(crate) fn show(mut self, done: Done) -> Verdict {
        self.add(done)
    }

    pub(crate) fn play_one(self, plan: Plan) -> anyhow::Result<Verdict> {
        let done = self.play(plan)?;
        Ok(self.show(done))
    }

    /// Plays the plans in turn. The data folders of a run that passes are deleted, so that a long
    /// series does not fill the disk.
    pub(crate) fn play_all(
        mut self,
        plans: impl IntoIterator<Item = Plan>,
    ) -> anyhow::Result<Self> {
        binary()?;
        let mut unfinished_in_a_row = 0;
        for plan in plans {
            let nodes = self.out.join(plan.folder()).join("nodes");
            let played = self.play(plan).map(|done| self.add(done));
            unfinished_in_a_row = if played.is_ok() { 0 } else { unfinished_in_a_row + 1 };
            match played {
                Ok(Verdict::Pass) => {
                    fs::read_dir(nodes)?
                        .flatten()
                        .for_each(|it| drop(fs::remove_dir_all(it.path().join("data"))));
                }
                Ok(_) => {}
                Err(error) => {
                    eprintln!("{error:#}");
                    self.unfinished.push(format!("  UNKNOWN {error:#}"));
                }
            }
            if unfinished_in_a_row == UNFINISHED_MAX {
                break;
            }
        }
        Ok(self)
    }

    /// Prints the other `parts` and a summary, and writes `index.html`.
    pub(crate) fn report(self, mut parts: Vec<Part>) -> anyhow::Result<Verdict> {
        if !self.unfinished.is_empty() {
            let text = self.unfinished.join("\n");
            parts.push(Part { title: "Runs that did not finish", verdict: Verdict::Unknown, text });
        }
        let of_runs = self.done.iter().fold(Verdict::Pass, |all, it| all.and(it.findings.verdict));
        let verdict = parts.iter().fold(of_runs, |verdict, part| verdict.and(show(part)));
        for Done { plan, findings, .. } in &self.done {
            let names = Vec::from_iter(BTreeSet::from_iter(failures(findings))).join(" ");
            println!(
                "{}",
                format!("run {}: {:?} {names}", plan.folder(), findings.verdict).trim_end()
            );
        }
        parts.push(Part { title: "Runs", verdict: of_runs, text: report::table(&self.done) });
        let pairs = Pairs::of(self.done.iter().map(|done| &done.plan));
        let page = report::index(&parts, &self.done, &pairs, verdict, self.out)?;
        println!("{}\n{verdict:?}; full report: {}", pairs.summary(), page.display());
        Ok(verdict)
    }
}

/// The name of each violation as the report shows it.
fn failures(findings: &Findings) -> impl Iterator<Item = String> {
    findings.violations.iter().map(report::kind)
}

/// Checks the run in `dir` again, and rewrites its report.
pub(crate) fn stored(dir: &Path) -> anyhow::Result<Done> {
    let path = dir.join("history.jsonl");
    let file = fs::File::open(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let history = history::read(BufReader::new(file))?;
    let plan = read_stored_plan(&dir.join("plan.json"))?;
    let findings = check::all(&history, &plan);
    let took = Duration::from_micros(history.last().map_or(0, |event| event.t_us));
    let done = Done { plan, findings, dir: dir.to_owned(), took };
    report::write(&done, &history)?;
    Ok(done)
}

fn read_stored_plan(path: &Path) -> anyhow::Result<Plan> {
    let shown = path.display();
    let text = fs::read(path).with_context(|| format!("cannot read the plan {shown}"))?;
    let plan: Plan = serde_json::from_slice(&text)
        .with_context(|| format!("{shown} is not a valid plan file"))?;
    let version = plan.version;
    ensure!(
        version == VERSION,
        "{shown} is a plan of version {version}, this suite runs {VERSION}"
    );
    Ok(plan)
}

/// Reads a plan in order to play it.
pub(crate) fn read_plan(path: &Path) -> anyhow::Result<Plan> {
    let (plan, shown) = (read_stored_plan(path)?, path.display());
    // A run empties the folder of that name.
    let is_plain = plan.name.chars().all(|it| it.is_alphanumeric() || "-_".contains(it));
    ensure!(is_plain, "{shown}: `name` may only have letters, digits, - and _");
    ensure!(plan.nodes > 0, "{shown}: `nodes` must be at least 1");
    let mut valid = plan.clone();
    valid.normalize();
    let unmet = Vec::from_iter(plan.features.difference(&valid.features));
    ensure!(unmet.is_empty(), "{shown} lacks a link, workload or setting that {unmet:?} needs");
    Ok(Plan { left_out: Vec::new(), ..plan })
}

/// The stored plans with these names, or else all.
pub(crate) fn regression_plans(names: &[String]) -> anyhow::Result<Vec<Plan>> {
    let mut names = names.to_vec();
    if names.is_empty() {
        for entry in fs::read_dir(PLANS).with_context(|| format!("cannot read {PLANS}"))? {
            names
                .extend(entry?.file_name().to_string_lossy().strip_suffix(".json").map(Into::into));
        }
        names.sort();
    }
    let read = |name: String| {
        ensure!(!name.contains(['/', '.']), "{name} is not the name of a plan in {PLANS}");
        let plan = read_plan(&Path::new(PLANS).join(format!("{name}.json")))?;
        Ok(Plan { name, ..plan })
    };
    names.into_iter().map(read).collect()
}

/// Shrinks the plan of the run in `dir` while `failure` still occurs within `tries` runs.
pub(crate) fn shrink(dir: &Path, failure: Option<&str>, tries: u32) -> anyhow::Result<Verdict> {
    let mut found = Vec::from_iter(failures(&stored(dir)?.findings));
    let first =
        found.first().with_context(|| format!("the run in {} has no failure", dir.display()))?;
    let wanted = failure.unwrap_or(first).to_owned();
    found.sort();
    found.dedup();
    ensure!(found.contains(&wanted), "the run has no failure {wanted}, but {}", found.join(", "));
    let plan = read_plan(&dir.join("plan.json"))?;
    let plan = Plan { name: format!("{}-shrunk", plan.folder()), slowness: 1.0, ..plan };
    let (path, log, mut smallest) = (dir.join("shrunk.json"), progress(""), None);
    log(&format!("looking for a smaller plan with {wanted}"));
    let describe = |plan: &Plan| {
        format!("{} faults; {}", plan.faults().count(), Vec::from_iter(plan.labels()).join(" "))
    };
    plan.shrink(|smaller| {
        let fails = (0..tries).any(|_| match run(smaller.clone(), &dir.join("shrink"), &|_| ()) {
            Ok(done) => failures(&done.findings).any(|name| name == wanted),
            Err(error) => {
                log(&format!("a run did not finish: {error:#}"));
                false
            }
        });
        log(&format!("{}: {}", if fails { "still fails" } else { "passes" }, describe(smaller)));
        if fails {
            fs::write(&path, serde_json::to_string_pretty(smaller)? + "\n")?;
            smallest = Some(describe(smaller));
        }
        anyhow::Ok(fails)
    })?;
    let smallest = smallest
        .with_context(|| format!("no smaller plan has {wanted}; if it is rare, raise --tries"))?;
    println!("{wanted} needs {smallest}");
    println!("  again: cargo run -p cluster-tests -- --plan {}", path.display());
    Ok(Verdict::Pass)
}
