//! Checks that a chaos run did what was planned: each fault happened and had an effect, and
//! operations succeeded in every phase. A coverage gap makes the verdict unknown.

use serde::Serialize;

use crate::chaos::history::{Event, Op, Operation, Outcome, faults, operations, phase};
use crate::chaos::plan::{Plan, Step};

/// A coverage gap: a planned fault, phase or workload that the run did not exercise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Gap {
    pub text: String,
}

/// The phases of a chaos run in which publishes must succeed. Each is paired with the next phase,
/// whose start marks its end.
const PHASES: [(&str, &str); 3] = [("load", "faults"), ("faults", "heal"), ("heal", "drain")];

/// The planned faults that had no effect while another fault was active, with their numbers. Such a
/// fault is repeated under its number plus the number of planned faults.
pub(crate) fn masked<'a>(history: &[Event], plan: &'a Plan) -> Vec<(usize, &'a Step)> {
    let all = faults(history);
    let overlaps = |number: usize| {
        let own = all.iter().find(|(.., event)| event.key == number.to_string());
        own.is_some_and(|(begun, ended, _)| {
            all.iter().filter(|(from, until, _)| from < ended && begun < until).count() > 1
        })
    };
    let is_masked = |(number, step): &(usize, &Step)| {
        step.fault.can_be_masked() && !had_effect(history, *number) && overlaps(*number)
    };
    plan.steps.iter().enumerate().filter(is_masked).collect()
}

fn had_effect(history: &[Event], number: usize) -> bool {
    let key = number.to_string();
    history.iter().any(|e| e.op == Op::Healed && e.key == key && e.flag("effective"))
}

fn of_faults(history: &[Event], plan: &Plan) -> Vec<Gap> {
    let mut gaps = Vec::new();
    let mut gap = |text: String| gaps.push(Gap { text });
    for (number, step) in plan.steps.iter().enumerate() {
        let key = number.to_string();
        if !history.iter().any(|e| e.op == Op::Fault && e.key == key) {
            gap(format!("fault {number} ({}) did not happen", step.fault));
            continue;
        }
        let healed = history.iter().find(|e| e.op == Op::Healed && e.key == key);
        match healed {
            None => gap(format!("fault {number} ({}) did not end", step.fault)),
            Some(event) if step.fault.resizes() && event.value["details"]["homes"][0].is_null() => {
                gap(format!(
                    "fault {number} ({}) moved no home, or failed: {}",
                    step.fault, event.value
                ))
            }
            Some(event)
                if !event.flag("effective") && !had_effect(history, plan.steps.len() + number) =>
            {
                gap(format!("fault {number} ({}) had no effect: {}", step.fault, event.value))
            }
            Some(_) => {}
        }
    }
    // The faults inside others are numbered after the planned and the repeated ones.
    let is_inner = |it: &&Event| it.key.parse().is_ok_and(|key: usize| key >= 2 * plan.steps.len());
    for event in
        history.iter().filter(|it| it.op == Op::Healed && !it.flag("effective")).filter(is_inner)
    {
        gap(format!("a fault inside another had no effect: {}", event.value));
    }
    gaps
}

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Gap> {
    let mut gaps = of_faults(history, plan);
    let mut gap = |text: String| gaps.push(Gap { text });
    let all = operations(history);
    let done: Vec<u64> = all
        .iter()
        .filter(|o| o.invoke.op == Op::Publish && o.outcome == Outcome::Ok)
        // A sensor's many unacknowledged readings prove no progress.
        .filter(|o| !o.invoke.proc.starts_with("sensor-"))
        .map(Operation::end_us)
        .collect();
    for (from, until) in PHASES {
        let (Some(begun), Some(ended)) = (phase(history, from), phase(history, until)) else {
            gap(format!("the run has no phase from {from} to {until}"));
            continue;
        };
        let count = done.iter().filter(|at| (begun..ended).contains(*at)).count();
        if (count as u64) < plan.ok_per_phase_min {
            gap(format!(
                "{count} publishes ended well from {from} to {until}; at least {} are wanted",
                plan.ok_per_phase_min
            ));
        }
    }
    gaps.extend(of_workloads(history, plan));
    let mut needed = vec![Op::Retained, Op::Health];
    if !plan.release_build {
        needed.extend([Op::Raft, Op::Routes]);
    }
    if !plan.features.is_empty() {
        needed.extend([Op::Usage, Op::Readiness]);
    }
    for sink in plan.sinks().filter(|sink| !history.iter().any(|event| event.proc == *sink)) {
        gaps.push(Gap { text: format!("nothing arrived at {sink}") });
    }
    for op in needed {
        if !history.iter().any(|event| event.op == op) {
            gaps.push(Gap { text: format!("nothing was recorded of {op:?}") });
        }
    }
    gaps
}

/// Reports each workload that has too few successful operations.
pub(super) fn of_workloads(history: &[Event], plan: &Plan) -> Vec<Gap> {
    let all = operations(history);
    let mut gaps = Vec::new();
    for workload in &plan.workloads {
        let succeeded = |o: &&Operation<'_>| {
            o.outcome == Outcome::Ok && o.invoke.proc.starts_with(workload.prefix())
        };
        let count = all.iter().filter(succeeded).count();
        if count < workload.least() {
            let least = workload.least();
            let text =
                format!("workload {workload}: {count} of at least {least} operations ended well");
            gaps.push(Gap { text });
        }
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::history::Kind;
    use crate::chaos::history::build::event;
    use crate::chaos::plan::{Fault, Target};
    use serde_json::json;

    fn plan() -> Plan {
        let step = Step { at_ms: 0, for_ms: 10, fault: Fault::Pause { target: Target::Leader } };
        Plan { steps: vec![step], workloads: vec![], ok_per_phase_min: 1, ..Plan::default() }
    }

    fn run(effective: bool) -> Vec<Event> {
        let mut history = Vec::new();
        for (at, name) in [(0, "load"), (10, "faults"), (20, "heal"), (30, "drain")] {
            history.push(event(at, Kind::State, "run", Op::Phase, name, json!(null)));
            let value = json!({"s": at, "qos": 1});
            history.push(event(at + 1, Kind::Invoke, "p", Op::Publish, "t", value.clone()));
            history.push(event(at + 2, Kind::Ok, "p", Op::Publish, "t", value));
        }
        history.push(event(12, Kind::Nemesis, "nemesis", Op::Fault, "0", json!({})));
        let ended = json!({"effective": effective});
        history.push(event(18, Kind::Nemesis, "nemesis", Op::Healed, "0", ended));
        for op in [Op::Raft, Op::Routes, Op::Retained, Op::Health] {
            history.push(event(31, Kind::State, "observer", op, "", json!(null)));
        }
        history
    }

    #[test]
    fn run_with_all_planned_faults_and_traffic_has_no_coverage_gaps() {
        assert_eq!(check(&run(true), &plan()), []);
    }

    #[test]
    fn fault_that_another_has_masked_counts_only_if_its_repetition_has_an_effect() {
        let (mut plan, mut history) = (plan(), run(false));
        plan.steps[0].fault = Fault::Reset { target: Target::Leader };
        assert_eq!(masked(&history, &plan).len(), 0, "it ran alone");
        history.push(event(11, Kind::Nemesis, "nemesis", Op::Fault, "9", json!({})));
        assert_eq!((masked(&history, &plan).len(), check(&history, &plan).len()), (1, 1));
        let ended = json!({"effective": true});
        history.push(event(19, Kind::Nemesis, "nemesis", Op::Healed, "1", ended));
        assert_eq!(check(&history, &plan), []);
    }

    #[test]
    fn growth_that_moved_no_home_is_a_coverage_gap() {
        let (mut plan, mut history) = (plan(), run(true));
        plan.steps[0].fault = Fault::Grow;
        assert!(check(&history, &plan)[0].text.contains("moved no home"));
        let healed = history.iter_mut().find(|event| event.op == Op::Healed).expect("it ended");
        healed.value["details"] = json!({"homes": ["n2@127.0.0.1/2"]});
        assert_eq!(check(&history, &plan), []);
    }

    #[test]
    fn checker_reports_fault_without_effect_and_phase_without_publishes_as_coverage_gaps() {
        assert_eq!(check(&run(false), &plan()).len(), 1);
        let mut idle = run(true);
        idle.retain(|event| event.op != Op::Publish);
        assert_eq!(check(&idle, &plan()).len(), 3);
        assert!(check(&[], &plan()).len() > 4);
    }
}
