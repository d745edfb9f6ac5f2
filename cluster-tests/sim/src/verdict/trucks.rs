//! Applies the promises of regions to the trucks.

use spanmq_test_checks::state::View;
use spanmq_test_checks::{Exemption, Violation};

use super::{Judge, first};
use crate::history::Role;
use crate::plan::Cluster;
use crate::trucks::{Trucks, status_topic};
use crate::world::World;

impl World {
    /// Describes a truck that has no connection or several, or a wrong status.
    pub(super) fn wrong_trucks(&self) -> Option<String> {
        let (trucks, regions) = (self.clients.trucks.borrow(), self.plan.regions());
        regions.first()?;
        if let Some(index) = trucks.truths.iter().position(Option::is_none) {
            return Some(format!("truck {index} is not connected"));
        }
        if let Some(attempt) = trucks.abandoned.first() {
            return Some(format!("the old connection {attempt:?} of a truck is still open"));
        }
        let nodes = regions.iter().flat_map(|it| self.plan.nodes(*it));
        let stores = Vec::from_iter(nodes.map(|it| (self.plan.cluster_of(it), self.store(it))));
        self.judge(|judge| first(judge.wrong_status(&trucks, stores).into_iter()))
    }

    /// Describes a will that was published although its truck had moved over healthy links.
    pub(super) fn false_will(&self) -> Option<String> {
        let trucks = self.clients.trucks.borrow();
        let attempt = trucks.outlasted.intersection(&trucks.wills).next()?;
        Some(format!("the will of {attempt:?} was published after its truck had moved"))
    }
}

impl Judge<'_> {
    /// Without retained sync, only a truck's own region stores its status. Regions order retained values
    /// by their clocks, so those must be close.
    fn wrong_status(&self, trucks: &Trucks, mut views: Vec<(Cluster, View)>) -> Vec<Violation> {
        let has_sync = self.plan.link.is_some_and(|link| link.syncs_retained);
        let watchers = self.history.receivers.iter().filter(|it| it.role == Role::Watcher);
        views.extend(watchers.filter(|_| has_sync).map(|it| {
            let (name, values) = (it.name.clone(), it.values.clone());
            (it.cluster, View { name, is_local: false, is_store: false, values })
        }));
        let mut found = Vec::new();
        for (index, truth) in trucks.truths.iter().enumerate() {
            let Some((region, truth, since_us)) = truth.filter(|_| self.plan.has_close_clocks())
            else {
                continue;
            };
            let topic = status_topic(index);
            for (_, view) in views.iter().filter(|(cluster, _)| has_sync || *cluster == region) {
                let may_lack_it = !view.is_store && self.counted(true) > 0;
                let exemption = may_lack_it.then_some(Exemption::FullQueue);
                let exemption = exemption.or(self.uncorrected(view, &topic, truth));
                found.extend(view.check(&topic, truth, since_us).map(|it| it.exempt(exemption)));
            }
        }
        found
    }
}
