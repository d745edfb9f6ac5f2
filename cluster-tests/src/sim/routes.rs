//! Simulates the replicated route table. Nodes lose their lease and return, proposals are
//! duplicated, and replicas lag or start from a snapshot.
//!
//! Checked properties: replicas at the same log index have the same digest, however they got there,
//! and the final table matches the nodes' subscriptions exactly (P5, P9).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use spanmq_state::command::{RouteChange, RouteCommand, RouteReply};
use spanmq_state::{Batch, Changes, Command, Reply, SnapshotDecoder, State};

use super::Trace;

const NODES: u64 = 3;
const FILTERS: u32 = 12;
const STEPS: usize = 150;
const SNAPSHOT_BYTES_MAX: u64 = 1 << 20;

/// The filters that one node subscribes to, and the state of their replication.
#[derive(Default)]
struct NodeRoutes {
    filters: BTreeSet<u32>,
    incarnation: u64,
    /// Whether the node must announce its full set of routes before it sends further changes.
    replaces: bool,
    /// Whether the leader has removed the node's routes since its last announcement.
    has_lost_lease: bool,
}

struct World {
    random: StdRng,
    log: Vec<Batch>,
    replicas: Vec<State>,
    /// The state digest at each log index, from the first replica that reached it.
    digests: BTreeMap<u64, u64>,
    nodes: BTreeMap<u64, NodeRoutes>,
    trace: Trace,
}

/// Simulates the schedule of `seed`.
///
/// # Errors
/// A description of the violated property.
pub(super) fn schedule(seed: u64) -> Result<Trace, String> {
    let mut world = World {
        random: StdRng::seed_from_u64(seed),
        log: Vec::new(),
        replicas: vec![State::default(); NODES as usize],
        digests: BTreeMap::new(),
        nodes: (1..=NODES)
            .map(|node| (node, NodeRoutes { replaces: true, ..NodeRoutes::default() }))
            .collect(),
        trace: Trace::default(),
    };
    for _ in 0..STEPS {
        world.step()?;
    }
    for node in 1..=NODES {
        // Announce only if a real node would, because that also repairs any wrong route.
        if world.nodes[&node].replaces || world.nodes[&node].has_lost_lease {
            world.announce(node)?;
        }
    }
    for replica in 0..world.replicas.len() {
        world.apply(replica, usize::MAX)?;
    }
    world.verify()?;
    Ok(world.trace)
}

impl World {
    fn step(&mut self) -> Result<(), String> {
        let node = self.random.random_range(1..=NODES);
        let choice = self.random.random_range(0..100);
        self.trace.event(&[choice, node]);
        match choice {
            0..45 => self.change(node),
            45..75 => {
                let (replica, count) = (
                    self.random.random_range(0..self.replicas.len()),
                    self.random.random_range(1..6),
                );
                self.apply(replica, count).map(|_| ())
            }
            75..82 => self.announce(node),
            82..88 => self.gone(node),
            88..93 => {
                // Restart the node: it loses the filters of its clean sessions and gets a new
                // incarnation.
                let wants = self.nodes.entry(node).or_default();
                wants.incarnation += 1;
                wants.replaces = true;
                wants.filters.retain(|filter| filter % 2 == 0);
                Ok(())
            }
            93..97 => self.install(),
            _ => self.repeat(),
        }
    }

    /// Adds or removes a random subscription. Proposes the change, unless the node has to propose
    /// its full set of routes anyway.
    fn change(&mut self, node: u64) -> Result<(), String> {
        let filter = self.random.random_range(0..FILTERS);
        let wants = self.nodes.entry(node).or_default();
        let change = if wants.filters.insert(filter) {
            RouteChange::Add(name(filter))
        } else {
            wants.filters.remove(&filter);
            RouteChange::Remove(name(filter))
        };
        if wants.replaces {
            return Ok(());
        }
        let (incarnation, changes) = (wants.incarnation, vec![change]);
        self.propose(node, RouteCommand::RouteBatch { node, incarnation, changes })
    }

    /// Proposes the node's full set of routes, with up to three routes per command.
    fn announce(&mut self, node: u64) -> Result<(), String> {
        let wants = self.nodes.entry(node).or_default();
        let (incarnation, filters) = (wants.incarnation, wants.filters.clone());
        let all: Vec<RouteChange> =
            filters.into_iter().map(|f| RouteChange::Add(name(f))).collect();
        (wants.replaces, wants.has_lost_lease) = (false, false);
        let parts: Vec<&[RouteChange]> =
            if all.is_empty() { vec![&[]] } else { all.chunks(3).collect() };
        for (part, entries) in parts.iter().enumerate() {
            let (part, last) = (part as u32, part + 1 == parts.len());
            let command = RouteCommand::ReplaceNode {
                node,
                incarnation,
                part,
                last,
                routes: entries.to_vec(),
            };
            self.propose(node, command)?;
        }
        Ok(())
    }

    /// The leader removes the routes of a node whose lease has expired. The node finds out at its
    /// next proposal, or when it regains the lease.
    fn gone(&mut self, node: u64) -> Result<(), String> {
        let wants = self.nodes.entry(node).or_default();
        wants.has_lost_lease = true;
        let incarnation = wants.incarnation;
        self.propose(node, RouteCommand::NodeGone { node, incarnation })
    }

    /// Appends a command to the log and applies it on the proposer's replica. If it is refused,
    /// marks the node as having to propose its full set of routes again.
    fn propose(&mut self, node: u64, command: RouteCommand) -> Result<(), String> {
        self.log.push(Batch::new(vec![Command::Route(command)]));
        let replies = self.apply(node as usize - 1, usize::MAX)?;
        let refused = matches!(
            replies.last(),
            Some(Reply::Route(RouteReply::NeedReplace | RouteReply::PartOutOfOrder { .. }))
        );
        if refused && let Some(wants) = self.nodes.get_mut(&node) {
            wants.replaces = true;
        }
        Ok(())
    }

    /// Duplicates the last log entry, as when a proposal is retried after its response was lost.
    fn repeat(&mut self) -> Result<(), String> {
        let Some(last) = self.log.last().cloned() else { return Ok(()) };
        let alone = matches!(last.commands[..], [Command::Route(RouteCommand::RouteBatch { .. })]);
        if alone {
            self.log.push(last);
        }
        Ok(())
    }

    fn apply(&mut self, replica: usize, count: usize) -> Result<Vec<Reply>, String> {
        let mut replies = Vec::new();
        for _ in 0..count {
            let index = self.replicas[replica].applied();
            let Some(batch) = self.log.get(index as usize) else { break };
            replies = self.replicas[replica].apply(index + 1, batch, &mut Changes::default());
            self.compare(replica)?;
        }
        Ok(replies)
    }

    fn compare(&mut self, replica: usize) -> Result<(), String> {
        let state = &self.replicas[replica];
        let (index, digest) = (state.applied(), state.digest().total);
        let known = *self.digests.entry(index).or_insert(digest);
        self.trace.state(state.routes().filters() | (index.min(63)) << 8);
        if known == digest {
            return Ok(());
        }
        Err(format!("replica {replica} differs at index {index}"))
    }

    /// Replaces a replica's state with a snapshot of another replica.
    fn install(&mut self) -> Result<(), String> {
        let from = self.random.random_range(0..self.replicas.len());
        let to = (from + 1) % self.replicas.len();
        if self.replicas[to].applied() > self.replicas[from].applied() {
            return Ok(());
        }
        let mut decoder = SnapshotDecoder::new(SNAPSHOT_BYTES_MAX);
        for chunk in self.replicas[from].snapshot().encode_chunks() {
            decoder.push(&chunk).map_err(|error| format!("own snapshot refused: {error}"))?;
        }
        self.replicas[to] =
            decoder.finish().map_err(|error| format!("own snapshot refused: {error}"))?;
        self.compare(to)
    }

    fn verify(&self) -> Result<(), String> {
        let mut wanted: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
        for (node, wants) in &self.nodes {
            for filter in &wants.filters {
                wanted.entry(name(*filter).to_string()).or_default().insert(*node);
            }
        }
        for (number, state) in self.replicas.iter().enumerate() {
            let table: BTreeMap<String, BTreeSet<u64>> = state
                .routes()
                .iter()
                .map(|(filter, entry)| {
                    (filter.to_string(), entry.nodes().iter().copied().collect())
                })
                .collect();
            if table != wanted {
                return Err(format!("replica {number} has {table:?}, expected {wanted:?}"));
            }
        }
        Ok(())
    }
}

fn name(filter: u32) -> Arc<str> {
    format!("f/{filter}/+").into()
}
