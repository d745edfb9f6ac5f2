//! Reduces a failing plan to the features and faults that the failure needs.

use super::{Fault, Feature, Plan, Step, Workload};

/// Something that can be taken out of a plan.
#[derive(Clone)]
enum Part {
    Step(Step),
    /// A fault that happens inside a longer one.
    Inner(Fault),
    Feature(Feature),
    Workload(Workload),
    /// A setting, as the function that resets it.
    Setting(fn(&mut Plan)),
}

const SETTINGS: [fn(&mut Plan); 10] = [
    |plan| plan.moves = false,
    |plan| plan.streams = 0,
    |plan| plan.strategy = None,
    |plan| plan.without_copies = false,
    |plan| plan.durability = "local".into(),
    |plan| plan.small_homes = false,
    |plan| plan.remote_nodes = plan.remote_nodes.min(1),
    |plan| plan.remote_nodes = 0,
    |plan| plan.nodes = plan.nodes.min(3),
    |plan| plan.nodes = 1,
];

impl Plan {
    /// Removes every part without which the plan still `fails`. It tries groups of parts first, and
    /// halves a group whose removal ends the failure, so that it needs few runs.
    ///
    /// # Errors
    /// The first error of `fails`.
    pub fn shrink<E>(mut self, mut fails: impl FnMut(&Self) -> Result<bool, E>) -> Result<Self, E> {
        let (mut groups, mut passing) = (self.parts(), Vec::new());
        while let Some(mut group) = groups.pop() {
            group.retain(|part| self.without(std::slice::from_ref(part)) != self);
            if group.is_empty() {
                continue;
            }
            let smaller = self.without(&group);
            if !passing.contains(&smaller) && fails(&smaller.tightened())? {
                self = smaller;
                continue;
            }
            passing.push(smaller);
            if group.len() > 1 {
                let second = group.split_off(group.len() / 2);
                groups.extend([second, group]);
            }
        }
        Ok(self.tightened())
    }

    /// The parts in groups. The faults are last and thus tried first, because removing them makes
    /// all later runs shorter.
    fn parts(&self) -> Vec<Vec<Part>> {
        // `Seq` and `Link` stay, because they show that the faults had an effect.
        let optional =
            self.workloads.iter().filter(|it| !matches!(it, Workload::Seq | Workload::Link));
        let inner = self.steps.iter().flat_map(|step| step.fault.inner());
        vec![
            SETTINGS.map(Part::Setting).to_vec(),
            optional.copied().map(Part::Workload).collect(),
            self.features.iter().copied().map(Part::Feature).collect(),
            inner.cloned().map(Part::Inner).collect(),
            self.steps.iter().cloned().map(Part::Step).collect(),
        ]
    }

    fn without(&self, parts: &[Part]) -> Self {
        let mut plan = self.clone();
        for part in parts {
            match part {
                Part::Step(step) => plan.steps.retain(|it| it != step),
                Part::Inner(fault) => {
                    plan.steps.iter_mut().for_each(|it| it.fault.retain_inner(|it| it != fault));
                }
                Part::Feature(feature) => plan.features.retain(|it| it != feature),
                Part::Workload(workload) => plan.workloads.retain(|it| it != workload),
                Part::Setting(reset) => reset(&mut plan),
            }
        }
        plan.normalize();
        plan
    }

    /// This plan without the idle time that removed faults have left.
    fn tightened(&self) -> Self {
        const PAUSE_MAX_MS: u64 = 1_500;
        let (mut plan, mut cut_ms, mut end_ms) = (self.clone(), 0, 0);
        plan.steps.sort_by_key(|step| step.at_ms);
        for step in &mut plan.steps {
            cut_ms += (step.at_ms - cut_ms).saturating_sub(end_ms + PAUSE_MAX_MS);
            step.at_ms -= cut_ms;
            end_ms = end_ms.max(step.at_ms + step.for_ms);
        }
        let needed_ms = if end_ms == 0 { Self::default().faults_ms } else { end_ms + PAUSE_MAX_MS };
        plan.faults_ms = plan.faults_ms.min(needed_ms);
        plan
    }
}
