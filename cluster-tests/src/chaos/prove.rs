//! Tests the chaos checkers with mutants, which are nodes with a planted bug. The intended checker
//! must detect each bug, and the same run must pass without the bug.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::Context as _;

use super::check::{Findings, Promise, Verdict};
use super::grid::{Grid, NO_PLANTED_BUGS};
use super::mutants::{FoundBy, MUTANTS, Mutant};
use super::plan::Plan;
use super::run::run;
use super::scenarios;

/// The result of testing one mutant.
pub struct Proof {
    pub mutant: &'static Mutant,
    /// The name of the guarantee or scenario that detected the bug, if any did.
    pub caught_by: Option<String>,
    /// Number of seeds tried.
    pub tried: u64,
    /// Guarantees that the planted bug violated in addition to those it was expected to break.
    pub others: Vec<Promise>,
    /// The verdict of the control run, which repeats the same test without the planted bug.
    pub control: Verdict,
}

impl Proof {
    fn new(mutant: &'static Mutant, control: Verdict) -> Self {
        Self { mutant, caught_by: None, tried: 0, others: Vec::new(), control }
    }

    #[must_use]
    pub fn verdict(&self) -> Verdict {
        if self.caught_by.is_some() { self.control } else { Verdict::Fail }
    }

    /// Records the violations of one run. Returns the text of the first violation of a guarantee in
    /// `breaks`.
    fn take(&mut self, breaks: &[Promise], findings: &Findings) -> Option<String> {
        let (wanted, others): (Vec<_>, Vec<_>) =
            findings.violations.iter().partition(|v| breaks.contains(&v.promise));
        self.others.extend(others.into_iter().map(|violation| violation.promise));
        self.others.sort_unstable();
        self.others.dedup();
        let first = wanted.first()?;
        self.caught_by = Some(format!("{:?}", first.promise));
        Some(first.text.clone())
    }
}

/// Starts one node to find out whether the binary was built with the planted bugs.
///
/// # Errors
/// If the node does not start.
pub fn possible(out: &Path) -> anyhow::Result<bool> {
    let planted = MUTANTS.first().map(Mutant::planted);
    let plan = Plan { nodes: 1, remote_nodes: 0, planted, ..Plan::default() };
    match Grid::start(&plan, &out.join("mutants/asked")) {
        Ok(_) => Ok(true),
        Err(error) if error.to_string() == NO_PLANTED_BUGS => Ok(false),
        Err(error) => Err(error),
    }
}

/// Runs a mutant with the seeds from 1 to `seeds`, until it is detected.
///
/// # Errors
/// If the clusters of the control run do not start.
pub fn prove(
    mutant: &'static Mutant,
    seeds: u64,
    out: &Path,
    progress: &(dyn Fn(&str) + Sync),
) -> anyhow::Result<Proof> {
    let dir = out.join("mutants").join(mutant.name);
    let progress = |text: &str| progress(&format!("{}: {text}", mutant.name));
    match &mutant.found_by {
        FoundBy::Plan(breaks, shape) => {
            let plan = |seed, planted| mutant.plan(*shape, seed, planted);
            by_plans(mutant, breaks, seeds, &plan, &dir, &progress)
        }
        FoundBy::Scenario { name, symptom } => by_scenario(mutant, name, symptom, &dir, &progress),
    }
}

fn by_plans(
    mutant: &'static Mutant,
    breaks: &[Promise],
    seeds: u64,
    plan: &dyn Fn(u64, bool) -> Plan,
    dir: &Path,
    progress: &dyn Fn(&str),
) -> anyhow::Result<Proof> {
    progress("control run without the bug");
    let control = run(plan(1, false), &dir.join("control"), &|_| ())?.findings;
    let broken = control.violations.iter().map(|violation| &violation.text);
    if let Some(first) = broken.chain(control.gaps.iter().map(|gap| &gap.text)).next() {
        progress(&format!("the control run did not pass: {first}"));
    }
    let mut proof = Proof::new(mutant, control.verdict);
    while proof.caught_by.is_none() && proof.tried < seeds {
        proof.tried += 1;
        let seed = proof.tried;
        // If the planted bug aborts the run before there is anything to check, try the next seed.
        match run(plan(seed, true), &dir.join(seed.to_string()), &|_| ()) {
            Ok(done) => match proof.take(breaks, &done.findings) {
                Some(text) => progress(&format!("caught by seed {seed}: {text}")),
                None => progress(&format!("not caught by seed {seed}")),
            },
            Err(error) => progress(&format!("seed {seed}: {error:#}")),
        }
    }
    Ok(proof)
}

fn by_scenario(
    mutant: &'static Mutant,
    name: &str,
    symptom: &str,
    dir: &Path,
    progress: &dyn Fn(&str),
) -> anyhow::Result<Proof> {
    let played = |planted, dir: &Path| {
        let mut played = scenarios::play(|of| of.name == name, planted, dir, &|_| ())?;
        played.pop().with_context(|| format!("there is no scenario {name}"))
    };
    progress(&format!("{name} without the bug"));
    let control = played(None, &dir.join("control"))?;
    if let Err((_, text)) = &control.result {
        progress(&format!("the control run did not pass: {text}"));
    }
    let mut proof = Proof::new(mutant, control.verdict());
    proof.tried = 1;
    match played(Some(mutant.planted()), &dir.join("1"))?.result {
        Err((Verdict::Fail, text)) if text.contains(symptom) => {
            progress(&format!("caught by {name}: {text}"));
            proof.caught_by = Some(name.to_owned());
        }
        Err((_, text)) => progress(&format!("{name} ended for another reason: {text}")),
        Ok(()) => progress(&format!("not caught by {name}")),
    }
    Ok(proof)
}

/// Formats the results as a table with one row per mutant.
#[must_use]
pub fn table(proofs: &[Proof]) -> String {
    let mut text = format!(
        "{:<24} {:<10} {:>5}  {:<12} {:<8} planted bug\n",
        "mutant", "caught by", "seeds", "also broken", "without"
    );
    for proof in proofs {
        let others: Vec<String> = proof.others.iter().map(|p| format!("{p:?}")).collect();
        let _ = writeln!(
            text,
            "{:<24} {:<10} {:>5}  {:<12} {:<8} {}",
            proof.mutant.name,
            proof.caught_by.as_deref().unwrap_or("NOBODY"),
            proof.tried,
            others.join(" "),
            format!("{:?}", proof.control).to_lowercase(),
            proof.mutant.bug,
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::check::{Counts, Violation};

    fn violated(promise: Promise) -> Findings {
        let violations = vec![Violation::new(promise, 0, "so")];
        let (not_claimed, gaps, counts) = (Vec::new(), Vec::new(), Counts::default());
        Findings { verdict: Verdict::Fail, violations, not_claimed, gaps, counts }
    }

    #[test]
    fn planted_bug_counts_as_caught_only_if_the_expected_checker_reports_it() {
        let mut proof = Proof { tried: 3, ..Proof::new(&MUTANTS[0], Verdict::Pass) };
        assert_eq!(proof.take(&[Promise::P1], &violated(Promise::P13)), None);
        assert_eq!((proof.verdict(), &proof.others[..]), (Verdict::Fail, &[Promise::P13][..]));
        assert_eq!(proof.take(&[Promise::P1], &violated(Promise::P1)).as_deref(), Some("so"));
        assert_eq!(proof.verdict(), Verdict::Pass);
        let row = table(&[proof]);
        let words: Vec<&str> = row.lines().nth(1).unwrap_or_default().split_whitespace().collect();
        assert_eq!(words[..5], ["ack-before-write", "P1", "3", "P13", "pass"]);
    }

    #[test]
    fn each_planted_bug_has_a_unique_name_and_a_valid_chaos_run_or_scenario() {
        let mut names: Vec<_> = MUTANTS.iter().map(|mutant| mutant.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), MUTANTS.len());
        for mutant in &MUTANTS {
            match &mutant.found_by {
                FoundBy::Plan(_, shape) => {
                    let point = mutant.plan(*shape, 3, true).planted.map(|planted| planted.point);
                    assert_eq!(point, Some(format!("mutant::{}", mutant.name)));
                    assert_eq!(mutant.plan(*shape, 3, false).planted, None);
                }
                FoundBy::Scenario { name, .. } => {
                    assert!(scenarios::SCENARIOS.iter().any(|scenario| scenario.name == *name));
                }
            }
        }
    }
}
