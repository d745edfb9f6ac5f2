//! A node bootstraps a cluster: the order of `init` (`raft/src/bootstrap.rs`).

use rand::Rng as _;
use spanmq_membership::bootstrap_refusal;

use super::group::Group;
use super::node::{Greeted, Node, Task};
use super::{Due, NAME, Planted, World};

impl World {
    /// `spanmq cluster init`, on a node that has no cluster. `--alone` only the very first time, and
    /// while no other node is told to found one: it is the operator's word that there is none.
    pub(super) fn init(&mut self, place: usize) {
        let is_told = |due: &Due| matches!(due, Due::Step { task: Task::Found, .. });
        let founds = |node: &Node| node.process.as_ref().is_some_and(|p| p.founding.is_some());
        if self.nodes.iter().any(|node| node.process.as_ref().is_some_and(|p| p.alone)) {
            return;
        }
        let is_first_time = !self.first_inits
            && !self.due.values().any(is_told)
            && self.nodes.iter().all(|node| node.disk.cluster.is_none() && !founds(node));
        let alone = is_first_time && self.random.random_bool(0.5);
        let Node { run, process: Some(process), disk, .. } = &mut self.nodes[place] else { return };
        if disk.cluster.is_none() && process.founding.is_none() {
            process.alone = alone;
            let due = Due::Step { place, run: *run, task: Task::Found };
            self.soon(due);
        }
    }

    pub(super) fn found(&mut self, place: usize) {
        let id = self.random.random();
        let Node { run, process: Some(process), .. } = &mut self.nodes[place] else { return };
        if process.founding.is_some() {
            return;
        }
        if process.busy.is_some() {
            let due = Due::Step { place, run: *run, task: Task::Found };
            return self.soon(due);
        }
        // Whoever bootstraps one at the same time sees it.
        (process.busy, process.speaks_for) = (Some(Task::Found), Some(id));
        process.founding = Some((id, 0));
        self.ask_around(place);
    }

    /// The next one that was named; when there is none left, the cluster is bootstrapped.
    pub(super) fn ask_around(&mut self, place: usize) {
        let asks_nobody = self.planted == Planted::AsksNobody;
        let node = &mut self.nodes[place];
        let run = node.run;
        let Some((id, asked)) = node.process.as_ref().and_then(|process| process.founding) else {
            return;
        };
        let next = node.others().nth(asked).filter(|_| !asks_nobody);
        if let Some(to) = next {
            return self.soon(Due::Greet { place, run, task: Task::Found, to });
        }
        if spanmq_membership::bootstrap(&mut node.disk.cluster, id, NAME) {
            self.soon(Due::Initialize { place, run });
        } else {
            self.give_up(place);
        }
    }

    pub(super) fn heard(&mut self, place: usize, answer: &Greeted) {
        let alone = self.nodes[place].process.as_ref().is_some_and(|process| process.alone);
        if bootstrap_refusal(answer.to_founder(), alone).is_some() {
            return self.give_up(place);
        }
        let process = self.nodes[place].process.as_mut();
        if let Some((_, asked)) = process.and_then(|process| process.founding.as_mut()) {
            *asked += 1;
        }
        self.ask_around(place);
    }

    pub(super) fn give_up(&mut self, place: usize) {
        let Node { process: Some(process), disk, .. } = &mut self.nodes[place] else { return };
        (process.founding, process.busy, process.alone) = (None, None, false);
        process.speaks_for = disk.cluster.as_ref().map(|known| known.id);
    }

    /// The first entries of a log. The node may die between them and the word that they are there.
    pub(super) fn initialize(&mut self, place: usize) {
        let node = &mut self.nodes[place];
        let (member, info) = (node.disk.node_id, node.info());
        let Some(known) = &mut node.disk.cluster else { return };
        if !std::mem::replace(&mut node.disk.has_raft, true) {
            self.groups.insert(known.id, Group::of(member, info));
            if self.random.random_ratio(1, 8) {
                return self.end(place);
            }
        }
        known.stage = known.stage.with_log();
        if let Some(process) = &mut node.process {
            (process.founding, process.busy, process.is_member) = (None, None, true);
        }
    }
}
