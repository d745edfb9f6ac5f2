//! The takeover protocol under random schedules: three nodes with lagging views of the directory,
//! crashes, and a client that connects to any node at any time (docs/guarantees.md, T0 and R7).
//!
//! The simulated nodes follow the rules that the real broker must follow:
//! - A node learns of a claim, including its own, only when it applies the log entry.
//! - A claim by another node freezes the local session. A frozen session accepts no messages and is
//!   sent to the claimant as often as requested.
//! - After a complete hand-over the old owner deletes its copy. If the hand-over happened without
//!   it, its copy becomes an orphan, whose messages it later sends to the new owner in one batch.
//! - An abandoned claim unfreezes the session.
//! - The claimant proposes `Installed` only after the fetched state is on its own disk.

use std::collections::{BTreeMap, BTreeSet};

use spanmq_state::command::{Command, Handover, SessionCommand};
use spanmq_state::{Batch, Changes, Epoch, Event, NodeId, Reply, State};

const NODES: usize = 3;
const STEPS: usize = 300;

struct Rng(u64);

impl Rng {
    fn below(&mut self, n: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % n
    }
}

/// One node's on-disk copy of the session.
#[derive(Default)]
struct Held {
    epoch: Epoch,
    queue: BTreeSet<u32>,
    frozen: bool,
}

/// A claim of this node for which the session state has not been fetched yet.
struct Pending {
    epoch: Epoch,
    from: NodeId,
}

#[derive(Default)]
struct Node {
    alive: bool,
    applied: usize,
    held: Option<Held>,
    pending: Option<Pending>,
    /// The message queues that this node fetched from previous owners, by the epoch of its claim.
    /// They stay on disk until the log shows whether the claim succeeded.
    fetched: BTreeMap<Epoch, BTreeSet<u32>>,
    orphans: BTreeMap<Epoch, BTreeSet<u32>>,
}

struct Entry {
    proposer: usize,
    events: Vec<Event>,
}

struct World {
    state: State,
    log: Vec<Entry>,
    nodes: Vec<Node>,
    accepted: BTreeSet<u32>,
    takeovers: usize,
    late_batches: usize,
}

impl World {
    fn new() -> Self {
        let nodes = (0..NODES).map(|_| Node { alive: true, ..Node::default() }).collect();
        let (state, log, accepted) = (State::default(), Vec::new(), BTreeSet::new());
        Self { state, log, nodes, accepted, takeovers: 0, late_batches: 0 }
    }

    fn propose(&mut self, proposer: usize, command: SessionCommand) {
        let mut changes = Changes::default();
        let batch = Batch::from(Command::Session(command));
        let index = self.log.len() as u64 + 1;
        let mut replies = self.state.apply(index, &batch, &mut changes);
        let Some(Reply::Session(_)) = replies.pop() else { panic!("a session reply") };
        self.log.push(Entry { proposer, events: changes.events });
    }

    fn connect(&mut self, node: usize) {
        self.propose(
            node,
            SessionCommand::Claim {
                client_id: "c".into(),
                node: node as NodeId,
                clean_start: false,
                principal: "p".into(),
                expiry_s: 3600,
                persistent: true,
                will: None,
                at_ms: 0,
            },
        );
    }

    fn apply_next(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(entry) = self.log.get(node.applied) else { return };
        node.applied += 1;
        for event in &entry.events {
            match event {
                Event::SessionClaimed { claim, previous, installed, .. } => {
                    let mine = claim.node == at as NodeId;
                    if !installed {
                        node.pending = None;
                        if let Some(held) = node.held.as_mut() {
                            held.frozen = true;
                        }
                        if mine && entry.proposer == at {
                            let from = previous.unwrap().node;
                            node.pending = Some(Pending { epoch: claim.epoch, from });
                        }
                    } else if mine {
                        // Make this node the owner at once, because the session is new or is
                        // already on this node.
                        let held = node.held.get_or_insert_default();
                        (held.epoch, held.frozen) = (claim.epoch, false);
                        node.pending = None;
                    } else {
                        node.pending = None;
                    }
                }
                Event::SessionInstalled { owner, previous, complete, .. } => {
                    if previous.node == at as NodeId {
                        let held = node.held.take().unwrap();
                        assert!(held.frozen && held.epoch == previous.epoch);
                        if !complete {
                            node.orphans.insert(previous.epoch, held.queue);
                        }
                    }
                    if owner.node == at as NodeId {
                        let queue = node.fetched.remove(&owner.epoch).unwrap_or_default();
                        node.fetched.clear();
                        node.held = Some(Held { epoch: owner.epoch, queue, frozen: false });
                        node.pending = None;
                        self.takeovers += 1;
                    }
                }
                Event::SessionReturned { owner, .. } if owner.node == at as NodeId => {
                    node.held.as_mut().unwrap().frozen = false;
                }
                _ => {}
            }
        }
    }

    /// The claimant fetches the session from the owner, which responds once it has applied the
    /// claim. If the owner is dead, the claimant proceeds without it.
    fn fetch(&mut self, at: usize) {
        let Some(pending) = &self.nodes[at].pending else { return };
        let (epoch, from) = (pending.epoch, pending.from as usize);
        let owner = &self.nodes[from];
        let handover = if !owner.alive {
            Handover::WithoutOwner
        } else {
            let Some(held) = owner.held.as_ref().filter(|held| held.frozen) else { return };
            if owner.applied < self.nodes[at].applied {
                return;
            }
            let queue = held.queue.clone();
            self.nodes[at].fetched.insert(epoch, queue);
            Handover::Complete
        };
        self.nodes[at].pending = None;
        self.propose(at, SessionCommand::Installed { client_id: "c".into(), epoch, handover });
    }

    /// Delivers a message to a node, which accepts it if it believes that it owns the session.
    fn deliver(&mut self, at: usize, message: u32) {
        if let Some(held) = self.nodes[at].held.as_mut().filter(|held| !held.frozen) {
            held.queue.insert(message);
            self.accepted.insert(message);
        }
    }

    /// Sends a former owner's leftover messages to the current owner, if that is alive and not
    /// frozen.
    fn drain(&mut self, at: usize) {
        let Some((&epoch, _)) = self.nodes[at].orphans.first_key_value() else { return };
        let serves = |node: &Node| node.alive && node.held.as_ref().is_some_and(|h| !h.frozen);
        let current = self.state.sessions().get("c").unwrap().owner;
        let owner = current.node as usize;
        let fresh = self.nodes[owner].held.as_ref().is_some_and(|h| h.epoch == current.epoch);
        if !serves(&self.nodes[owner]) || !fresh {
            return;
        }
        let queue = self.nodes[at].orphans.remove(&epoch).unwrap();
        let held = self.nodes[owner].held.as_mut().unwrap();
        for message in queue {
            assert!(held.queue.insert(message), "a late batch duplicated message {message}");
        }
        self.late_batches += 1;
        self.propose(at, SessionCommand::OrphanDrained { client_id: "c".into(), epoch });
    }

    /// The leader abandons the claim of a dead node.
    fn sweep(&mut self) {
        let Some(session) = self.state.sessions().get("c") else { return };
        let Some(claim) = &session.claim else { return };
        if !self.nodes[claim.holder.node as usize].alive {
            let epoch = claim.holder.epoch;
            self.propose(NODES, SessionCommand::Abandon { client_id: "c".into(), epoch });
        }
    }

    fn crash(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.alive = false;
        // Lose only the pending claim, because `held` and `fetched` model data on disk. A claimant
        // that proposed `Installed` before persisting them would lose the session in a crash.
        node.pending = None;
    }

    /// Restarts all nodes and lets them catch up, then checks that exactly one node has every
    /// accepted message once.
    fn heal_and_check(&mut self) {
        for node in &mut self.nodes {
            node.alive = true;
        }
        self.connect(0);
        for _ in 0..60 {
            for at in 0..NODES {
                while self.nodes[at].applied < self.log.len() {
                    self.apply_next(at);
                }
                self.fetch(at);
                self.drain(at);
            }
        }
        let session = self.state.sessions().get("c").unwrap();
        assert!(session.claim.is_none() && session.orphans.is_empty(), "{session:?}");
        let holders: Vec<_> = self.nodes.iter().filter_map(|node| node.held.as_ref()).collect();
        assert_eq!(holders.len(), 1, "one session for one client id");
        assert_eq!((holders[0].epoch, holders[0].frozen), (session.owner.epoch, false));
        assert_eq!(holders[0].queue, self.accepted);
    }
}

fn run(seed: u64) -> World {
    let mut rng = Rng(seed);
    let mut world = World::new();
    for message in 0..STEPS as u32 {
        let at = rng.below(NODES);
        let alive = world.nodes[at].alive;
        // Pick a random step. Applying log entries and fetching the session are more likely than
        // connects and crashes, so that most takeovers complete and most runs have several.
        match rng.below(40) {
            0 if alive => world.connect(at),
            1..=15 if alive => world.apply_next(at),
            16..=23 if alive => world.fetch(at),
            24..=33 if alive => world.deliver(at, message),
            34 | 35 if alive => world.drain(at),
            36 => world.sweep(),
            37 if alive => world.crash(at),
            38 | 39 => world.nodes[at].alive = true,
            _ => {}
        }
    }
    world.heal_and_check();
    world
}

#[test]
fn random_takeovers_end_with_one_owner_and_no_lost_messages() {
    let (mut takeovers, mut late_batches, mut messages) = (0, 0, 0);
    for seed in 0..3000 {
        let world = std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|cause| {
            panic!("seed {seed}: {:?}", cause.downcast_ref::<String>());
        });
        takeovers += world.takeovers;
        late_batches += world.late_batches;
        messages += world.accepted.len();
    }
    // Check that the random runs covered enough takeovers, messages, and transfers of a former
    // owner's leftover messages (`late_batches`).
    assert!(takeovers > 3000 && late_batches > 300 && messages > 30_000);
}
