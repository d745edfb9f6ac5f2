//! The membership invariants checked after each event, and the final state required once faults
//! stop.

use std::collections::BTreeSet;

use spanmq_membership::Stage;

use super::group::ClusterId;
use super::{World, empty_disk};

/// Duration of a fault-free period. It is longer than every timeout of a simulated node.
const QUIET_MS: u64 = 30_000;
const BEAT_MS: u64 = 150;
/// Number of rounds in which the operator cleans up and restarts stopped nodes.
const ROUNDS: usize = 3;

impl World {
    /// Checks the membership invariants of P10: clusters neither split nor merge.
    pub(super) fn check(&mut self) -> Result<(), String> {
        let mut living = BTreeSet::new();
        for node in &self.nodes {
            let Some(known) = &node.disk.cluster else { continue };
            let first = *self.belonged.entry(node.disk.instance).or_insert(known.id);
            if first != known.id {
                return Err(format!("node {} went from one cluster to another", node.place));
            }
            let is_alive = known.stage == Stage::Bootstrapping
                || (known.stage.has_log() && node.disk.has_raft);
            if is_alive {
                living.insert(known.id);
            }
        }
        if living.difference(&self.seconds).count() > 1 {
            return Err("nodes that list each other in --join formed two clusters".into());
        }
        let mut votes = BTreeSet::new();
        for group in self.groups.values() {
            if !group.voters.iter().all(|id| votes.insert(*id)) {
                return Err("a node votes in two clusters".into());
            }
            let names: BTreeSet<_> = group.members.values().map(|info| &info.name).collect();
            if names.len() < group.members.len() {
                return Err("two members have one name".into());
            }
        }
        self.trace.state(self.shape(living.len()));
        Ok(())
    }

    /// Encodes the state of all nodes, regardless of their identity, for counting distinct states.
    fn shape(&self, living: usize) -> u64 {
        let mut shapes: Vec<u64> = self
            .nodes
            .iter()
            .map(|node| {
                let stage = match node.disk.cluster.as_ref().map(|known| known.stage) {
                    None => 0,
                    Some(Stage::Bootstrapping) => 1,
                    Some(Stage::Joining) => 2,
                    Some(Stage::Member) => 3,
                    Some(Stage::Left) => 4,
                    Some(Stage::Bootstrapped) => 5,
                    Some(Stage::Second) => 6,
                };
                let process = node.process.as_ref();
                let founds = process.is_some_and(|process| process.founding.is_some());
                let asks = process.is_some_and(|process| process.asking.is_some());
                stage
                    | u64::from(node.disk.has_raft) << 3
                    | u64::from(process.is_some()) << 4
                    | u64::from(founds) << 5
                    | u64::from(asks) << 6
            })
            .collect();
        shapes.sort_unstable();
        shapes.into_iter().fold(living as u64, |all, shape| all << 7 | shape)
    }

    /// Stops all faults and lets the operator clean up. Then checks that every node is a running
    /// member.
    pub(super) fn check_convergence(&mut self) -> Result<(), String> {
        self.cut.clear();
        for _ in 0..ROUNDS {
            self.run_quietly()?;
            if self.serves_second() {
                return Err("the first node lost its disk and serves a second cluster".into());
            }
            if self.groups.keys().all(|cluster| self.leader(*cluster).is_none()) {
                self.init(0);
                self.run_quietly()?;
            }
            self.tidy_up()?;
        }
        self.run_quietly()?;
        let out = self.nodes.iter().find(|node| {
            let cluster = node.disk.cluster.as_ref().filter(|known| known.stage.has_log());
            let group = cluster.and_then(|known| self.groups.get(&known.id));
            node.process.is_none()
                || !group.is_some_and(|group| group.members.contains_key(&node.disk.node_id))
        });
        match out {
            Some(node) => {
                Err(format!("node {} is not a running member: {:?}", node.place, node.disk))
            }
            None => Ok(()),
        }
    }

    fn run_quietly(&mut self) -> Result<(), String> {
        (0..self.nodes.len()).for_each(|place| self.start(place));
        let until = self.now_ms + QUIET_MS;
        while self.now_ms < until {
            let next = self.now_ms + BEAT_MS;
            while self.due.first_key_value().is_some_and(|((at, _), _)| *at <= next) {
                self.advance();
                self.check()?;
            }
            self.now_ms = next;
            self.beat();
            self.check()?;
        }
        Ok(())
    }

    /// The operator's cleanup: removes members that have no running node, and wipes nodes that
    /// cannot start.
    fn tidy_up(&mut self) -> Result<(), String> {
        // Wipe the nodes that belong to an accidental second cluster.
        for node in &mut self.nodes {
            if node.disk.cluster.as_ref().is_some_and(|known| self.seconds.contains(&known.id)) {
                (node.process, node.disk) = (None, empty_disk(&mut self.random));
            }
        }
        self.groups.retain(|cluster, _| !self.seconds.contains(cluster));
        for cluster in self.groups.keys().copied().collect::<Vec<ClusterId>>() {
            if self.leader(cluster).is_none() {
                continue;
            }
            let members: Vec<_> = self.groups[&cluster].members.keys().copied().collect();
            for member in members {
                let place = self.place_of(member);
                let takes_part = place.is_some_and(|place| self.nodes[place].takes_part(cluster));
                if !takes_part && !self.remove(cluster, member) {
                    return Err(format!("member {member} is left over and cannot be removed"));
                }
            }
        }
        for node in self.nodes.iter_mut().filter(|node| node.process.is_none()) {
            let cluster = node.disk.cluster.as_ref();
            // Also wipe a stopped node that never finished joining. It may have been removed before
            // it received the Raft log, and the cluster would then refuse its handshake.
            let is_refused = cluster.is_some_and(|known| known.stage == Stage::Joining);
            let start = spanmq_membership::check_start(cluster, !node.disk.has_raft);
            if is_refused || start.is_err() {
                node.disk = empty_disk(&mut self.random);
            }
        }
        Ok(())
    }
}
