//! `--init` asks nobody, so a first node that has lost its disk bootstraps a second cluster. The members
//! of the first one dial it and say whom they expect (`hear_of_older`, `raft/src/bootstrap.rs`).

use rand::Rng as _;
use spanmq_membership::{NodeId, NodeInfo, Stage, is_current, is_duplicate};
use spanmq_port::{Purpose, Refusal, Side};

use super::group::ClusterId;
use super::node::Node;
use super::{Due, NAME, Planted, World};

/// The node whose unit says `--init`, where one does.
pub(super) const FIRST: usize = 0;

impl World {
    /// The start of a blank node with `--init`.
    pub(super) fn found_unasked(&mut self, place: usize) {
        let id: ClusterId = self.random.random();
        if !self.groups.is_empty() {
            self.seconds.insert(id);
        }
        let node = &mut self.nodes[place];
        spanmq_membership::bootstrap(&mut node.disk.cluster, id, NAME);
        if let Some(process) = &mut node.process {
            process.speaks_for = Some(id);
        }
        let run = node.run;
        self.soon(Due::Initialize { place, run });
    }

    /// Each member dials those that its log names.
    pub(super) fn dial(&mut self) {
        // Within one cluster there is nothing to hear.
        if self.planted == Planted::HearsNobody || self.groups.len() < 2 {
            return;
        }
        let expected = self.nodes.iter().flat_map(|node| {
            let process = node.process.as_ref().filter(|process| {
                process.is_member
                    && is_current(process.has_lease, &process.voters, node.disk.node_id)
            });
            let members = process.into_iter().flat_map(|process| &process.members);
            members.map(|(id, info)| (node.place, *id, info.clone()))
        });
        for (from, id, info) in expected.collect::<Vec<_>>() {
            let to: usize = info.addr.parse().expect("addresses are places");
            if self.reach(from, to) && hears(&self.nodes[from], &self.nodes[to], (id, &info)) {
                let node = &mut self.nodes[to];
                if let Some(cluster) = &mut node.disk.cluster {
                    cluster.stage = Stage::Second;
                }
                self.end(to);
            }
        }
    }

    /// Whether the first node serves a second cluster.
    pub(super) fn serves_second(&self) -> bool {
        let first = &self.nodes[FIRST];
        let cluster = first.disk.cluster.as_ref();
        let is_duplicate = cluster
            .is_some_and(|known| self.seconds.contains(&known.id) && known.stage != Stage::Second);
        is_duplicate && first.process.is_some()
    }
}

/// Whether `to` learns of `from` that its cluster is a second one.
fn hears(from: &Node, to: &Node, (id, info): (NodeId, &NodeInfo)) -> bool {
    let Some(process) = &to.process else { return false };
    let (ours, theirs) = (to.hello(Purpose::Raft), from.hello(Purpose::Raft));
    let known = process.knows(from.disk.node_id);
    let judged = spanmq_port::check(Side::Acceptor, &ours, &theirs, known);
    let me = to.info();
    matches!(judged, Err(Refusal::OtherCluster { .. }))
        && is_duplicate(to.disk.cluster.as_ref(), (to.disk.node_id, &me.name), (id, &info.name))
}
