//! Which process speaks for a node: a data directory that was copied has the same identity twice.
#![cfg_attr(
    not(test),
    deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

use std::collections::{HashMap, hash_map::Entry};

use crate::hello::{Hello, Purpose, Refusal};
use crate::identity::{InstanceId, NodeId};
use crate::peer_info::PeerInfo;

/// The nodes that are connected here, each with the run of it that speaks.
#[derive(Debug, Default)]
pub(crate) struct Runs(HashMap<(NodeId, InstanceId), Run>);

#[derive(Debug)]
struct Run {
    number: u64,
    /// Where others reach it; none if it does not say so.
    address: Option<String>,
    connections: usize,
}

impl Runs {
    /// Whether this process may speak for its node. While another one does at another address, it may
    /// only ask to be let in: the cluster's leader knows which of the two is gone.
    pub(crate) fn check(&self, hello: &Hello) -> Result<(), Refusal> {
        let known = self.0.get(&(hello.node_id, hello.instance));
        let Some(known) = known.filter(|_| hello.purpose != Purpose::Join) else { return Ok(()) };
        let node = hello.node_name.clone();
        match (&known.address, &hello.additions.address) {
            (Some(here), Some(there)) if here != there && !here.is_empty() => {
                Err(Refusal::SpeaksElsewhere { node, address: here.clone() })
            }
            _ if hello.incarnation < known.number => Err(Refusal::OldIncarnation {
                node,
                found: hello.incarnation,
                latest: known.number,
            }),
            _ => Ok(()),
        }
    }

    /// A connection of `peer` stands.
    pub(crate) fn connected(&mut self, peer: &PeerInfo) {
        if counts(peer) {
            let run = self.0.entry((peer.node_id, peer.instance)).or_insert_with(|| Run {
                number: 0,
                address: None,
                connections: 0,
            });
            run.connections += 1;
            run.number = run.number.max(peer.incarnation);
            run.address.clone_from(&peer.advertised);
        }
    }

    /// One that stood has ended. With the last one the node is forgotten.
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

fn counts(peer: &PeerInfo) -> bool {
    peer.purpose != Purpose::Join && peer.node_id != NodeId::UNASSIGNED
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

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
        };
        Hello::new(&identity, purpose, false)
    }

    fn peer(run: u64, address: &str) -> PeerId {
        peer_id(hello(run, address, Purpose::Raft))
    }

    #[test]
    fn a_copied_directory_does_not_speak_while_the_other_copy_does() {
        let mut runs = Runs::default();
        let original = peer(1, "a:1");
        runs.connected(&original);
        let copy = |purpose| hello(2, "b:1", purpose);
        let refused = runs.check(&copy(Purpose::Raft));
        assert!(matches!(refused, Err(Refusal::SpeaksElsewhere { .. })), "{refused:?}");
        assert_eq!(runs.check(&copy(Purpose::Join)), Ok(()), "it may ask");
        runs.ended(&original);
        assert_eq!(runs.check(&copy(Purpose::Raft)), Ok(()), "it was moved");
    }

    #[test]
    fn a_restart_speaks_at_once_and_the_run_before_it_no_more() {
        let mut runs = Runs::default();
        runs.connected(&peer(1, "a:1"));
        assert_eq!(runs.check(&hello(2, "a:1", Purpose::Raft)), Ok(()));
        runs.connected(&peer(2, "a:1"));
        let refused = runs.check(&hello(1, "a:1", Purpose::Query));
        assert!(matches!(refused, Err(Refusal::OldIncarnation { .. })), "{refused:?}");
    }

    #[test]
    fn a_node_that_knows_its_address_later_than_it_dials_is_one_node() {
        let mut runs = Runs::default();
        runs.connected(&peer(1, ""));
        assert_eq!(runs.check(&hello(1, "a:1", Purpose::Query)), Ok(()));
    }

    #[test]
    fn an_older_version_does_not_say_where_it_is_and_the_later_run_counts() {
        let mut runs = Runs::default();
        let mut info = Arc::into_inner(peer(1, "a:1").0).unwrap();
        info.advertised = None;
        runs.connected(&info);
        assert_eq!(runs.check(&hello(2, "b:1", Purpose::Raft)), Ok(()));
    }
}
