//! Tracks which process represents each node. If a data directory is copied, two processes have the
//! same identity.
#![cfg_attr(
    not(test),
    deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

use std::collections::{HashMap, hash_map::Entry};

use crate::hello::{Hello, Purpose, Refusal};
use crate::identity::{InstanceId, NodeId};
use crate::peer_info::PeerInfo;

/// The current incarnation of each node that is connected to this one.
#[derive(Debug, Default)]
pub(crate) struct Runs(HashMap<(NodeId, InstanceId), Run>);

#[derive(Debug)]
struct Run {
    number: u64,
    /// The node's advertised address; empty if it did not listen yet.
    address: String,
    connections: usize,
}

impl Runs {
    /// Checks whether this process may connect as its node. Older incarnations are refused. While
    /// another process with that identity is connected from a different address, only join
    /// connections are allowed: the leader then decides which of the two is gone.
    pub(crate) fn check(&self, hello: &Hello) -> Result<(), Refusal> {
        let known = self.0.get(&(hello.node_id, hello.instance));
        let Some(known) = known.filter(|_| hello.purpose != Purpose::Join) else { return Ok(()) };
        let node = hello.node_name.clone();
        if !known.address.is_empty() && known.address != hello.details.address {
            return Err(Refusal::SpeaksElsewhere { node, address: known.address.clone() });
        }
        if hello.incarnation < known.number {
            let (found, latest) = (hello.incarnation, known.number);
            return Err(Refusal::OldIncarnation { node, found, latest });
        }
        Ok(())
    }

    /// Records a new connection from `peer`.
    pub(crate) fn connected(&mut self, peer: &PeerInfo) {
        if counts(peer) {
            let run = self.0.entry((peer.node_id, peer.instance)).or_insert_with(|| Run {
                number: 0,
                address: String::new(),
                connections: 0,
            });
            run.connections += 1;
            run.number = run.number.max(peer.incarnation);
            run.address.clone_from(&peer.advertised);
        }
    }

    /// Records that a connection from `peer` has closed. The node is forgotten after its last
    /// connection.
    pub(crate) fn ended(&mut self, peer: &PeerInfo) {
        if !counts(peer) {
            return;
        }
        if let Entry::Occupied(mut run) = self.0.entry((peer.node_id, peer.instance)) {
            run.get_mut().connections -= 1;
            if run.get().connections == 0 {
                run.remove();
            }
        }
    }
}

/// A tunnel does not count, because it can outlast its process by a minute.
fn counts(peer: &PeerInfo) -> bool {
    !matches!(peer.purpose, Purpose::Join | Purpose::Tunnel(_))
        && peer.node_id != NodeId::UNASSIGNED
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dial::peer_id;
    use crate::identity::Identity;
    use crate::peer_info::PeerId;

    fn hello(run: u64, address: &str, purpose: Purpose) -> Hello {
        let identity = Identity {
            cluster_id: None,
            cluster_name: "east".into(),
            node_id: NodeId(3),
            node_name: "n3".into(),
            instance: InstanceId([3; 16]),
            incarnation: run,
            address: address.into(),
            feature_level: 10,
        };
        Hello::new(&identity, purpose, false)
    }

    fn peer(run: u64, address: &str) -> PeerId {
        peer_id(hello(run, address, Purpose::Raft))
    }

    #[test]
    fn copied_data_directory_is_refused_while_the_original_is_connected() {
        let mut runs = Runs::default();
        let original = peer(1, "a:1");
        runs.connected(&original);
        let copy = |purpose| hello(2, "b:1", purpose);
        let refused = runs.check(&copy(Purpose::Raft));
        assert!(matches!(refused, Err(Refusal::SpeaksElsewhere { .. })), "{refused:?}");
        assert_eq!(runs.check(&copy(Purpose::Join)), Ok(()), "the copy may still ask to join");
        runs.ended(&original);
        assert_eq!(
            runs.check(&copy(Purpose::Raft)),
            Ok(()),
            "the original is gone, so the node has moved"
        );
    }

    #[test]
    fn restart_fences_the_old_incarnation() {
        let mut runs = Runs::default();
        runs.connected(&peer(1, "a:1"));
        assert_eq!(runs.check(&hello(2, "a:1", Purpose::Raft)), Ok(()));
        runs.connected(&peer(2, "a:1"));
        let refused = runs.check(&hello(1, "a:1", Purpose::Query));
        assert!(matches!(refused, Err(Refusal::OldIncarnation { .. })), "{refused:?}");
    }

    #[test]
    fn node_that_first_connected_without_an_address_may_connect_again_with_one() {
        let mut runs = Runs::default();
        runs.connected(&peer(1, ""));
        assert_eq!(runs.check(&hello(1, "a:1", Purpose::Query)), Ok(()));
    }
}
