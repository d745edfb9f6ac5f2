//! The known failures of `known-failures.toml`: faults of the product that the suite has found, and
//! that are not fixed yet. They are reported by name, and fail a run only with `--strict`.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde::Deserialize;

use super::windows::{Window, windows};
use super::{Promise, Symptom, Violation};
use crate::chaos::history::Event;
use crate::chaos::plan::Plan;

/// A message or write up to this long before a fault may still be under way when it begins.
const BEFORE_US: u64 = 2_000_000;

static KNOWN: LazyLock<List> = LazyLock::new(|| {
    toml::from_str(include_str!("../../../known-failures.toml")).expect("a test reads the file")
});

#[derive(Deserialize)]
struct List {
    failure: Vec<KnownFailure>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KnownFailure {
    name: String,
    violates: Vec<(Promise, Symptom)>,
    /// Labels that the plan must all have.
    #[serde(default)]
    with: BTreeSet<String>,
    /// Labels of faults. If there are any, one must have been active around the violation.
    #[serde(default)]
    near: BTreeSet<String>,
}

impl KnownFailure {
    fn matches(&self, violation: &Violation, labels: &BTreeSet<String>, faults: &[Window]) -> bool {
        let is_near = |it: &Window| {
            it.affects(violation.at_us, violation.at_us.saturating_add(BEFORE_US))
                && self.near.contains(&it.fault.label())
        };
        self.violates.contains(&(violation.promise, violation.symptom))
            && self.with.is_subset(labels)
            && (self.near.is_empty() || faults.iter().any(is_near))
    }
}

/// Whether `name` is that of a known failure.
#[must_use]
pub fn is_known(name: &str) -> bool {
    KNOWN.failure.iter().any(|known| known.name == name)
}

/// Gives each violation the name of the first known failure that it matches.
pub(super) fn name(violations: &mut [Violation], history: &[Event], plan: &Plan) {
    let (labels, faults) = (plan.labels(), windows(history));
    for violation in violations {
        let known = KNOWN.failure.iter().find(|it| it.matches(violation, &labels, &faults));
        violation.known_as = known.map(|known| known.name.as_str());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::plan::{Fault, Mode};

    #[test]
    fn every_known_failure_has_conditions_that_plans_can_meet() {
        let labels = (0..500).flat_map(|seed| Plan::of_seed(seed, Mode::Short).labels()).collect();
        for KnownFailure { name, with, near, .. } in &KNOWN.failure {
            assert!(!with.is_empty() || !near.is_empty(), "{name} would match in every run");
            assert!(with.is_subset(&labels) && near.is_subset(&labels), "{name}");
        }
    }

    #[test]
    fn known_failure_needs_its_symptom_its_features_and_a_fault_at_that_time() {
        let text = "name = 'x'\nviolates = [['P7', 'lost']]\nwith = ['http']\nnear = ['kill-all']";
        let known: KnownFailure = toml::from_str(text).expect("it is valid");
        let faults = [Window { fault: Fault::KillAll, from_us: 0, until_us: 1 }];
        let matches = |symptom, label: &str, at_us| {
            let violation = Violation::new(Promise::P7, at_us, "").symptom(symptom);
            known.matches(&violation, &[label.to_owned()].into(), &faults)
        };
        assert!(matches(Symptom::Lost, "http", 1));
        assert!(!matches(Symptom::Reordered, "http", 1) && !matches(Symptom::Lost, "kafka", 1));
        assert!(!matches(Symptom::Lost, "http", 60_000_000));
    }
}
