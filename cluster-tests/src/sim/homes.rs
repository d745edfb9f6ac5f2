//! Simulates one home on three to five nodes, with three copies or one: `spanmq-replica` under
//! crashes, partitions, pauses, drains, moves, and full or damaged disks.
//!
//! Raft is modelled as a register. Proposals take effect at any later time or never, and nodes read
//! it with a delay. Any query may go unanswered. No subscriber consumes messages, so the primary's
//! journal must keep every acknowledged message through all cleaning, exactly once and in its
//! publisher's order, unless an adoption has left it in a copy that is set aside.

mod publishers;
mod roles;
mod streams;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use spanmq_replica::{Answer, History, Primary, Steward, Watcher};
use spanmq_state::{Home, NodeId, Replica};

use self::publishers::{Inbox, Publisher, Record};
use self::streams::Stream;
use super::Trace;

/// The number of steps in which faults begin, and the most that one lasts.
const STEPS: usize = 3_000;
const FAULT_STEPS: usize = 900;

/// A planted bug that omits one rule, to show that the simulation detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    AcknowledgedEarly,
    OldServerAnswers,
    PurgedEarly,
    LostTailVotes,
    RepeatAnsweredAtOnce,
    RepeatTakenAgain,
    MovedToAStaleCopy,
    LeftBehindCopyDiscarded,
    FullDiskIgnored,
}

#[derive(Clone, Default)]
struct Disk {
    history: History,
    first: u64,
    messages: VecDeque<Record>,
}

impl Disk {
    fn range(&self) -> Range<u64> {
        self.first..self.first + self.messages.len() as u64
    }

    fn has(&self, message: u64) -> bool {
        self.messages.iter().any(|record| record.message == message)
    }

    fn purge(&mut self, keep: u64) {
        while self.first < keep && self.messages.pop_front().is_some() {
            self.first += 1;
        }
    }
}

struct Serving {
    server: Primary,
    steward: Steward,
    is_active: bool,
    inbox: Inbox,
    /// During journal cleaning: the journal's end position just after the oldest record was copied
    /// there. The original is purged once the mirrors have confirmed this position.
    purging: Option<u64>,
}

/// A takeover in progress, in which a node asks the others for the status of their copies.
struct Poll {
    home: Home,
    to_ask: Vec<NodeId>,
    answers: Vec<(NodeId, Answer)>,
}

struct Node {
    copy: Replica,
    disk: Disk,
    backup: Disk,
    known: Home,
    /// Whether the node has read, with the register, that its copy was left behind.
    knows_left_behind: bool,
    serving: Option<Serving>,
    watcher: Watcher,
    poll: Option<Poll>,
    /// The number of the replication stream from which this node accepts appends.
    follows: Option<u64>,
    // Each of these faults lasts until the given step.
    paused_until: usize,
    cut_off_until: usize,
    full_until: usize,
    drained_until: usize,
    publisher: Publisher,
}

struct World {
    random: SmallRng,
    bug: Option<Bug>,
    now: Instant,
    step: usize,
    copies: usize,
    register: Home,
    /// The proposed registers, each with whether it adopts the home.
    proposals: Vec<(Home, bool)>,
    /// The nodes that had the only copy when the home was adopted, and have not set it aside yet.
    left_behind: BTreeSet<usize>,
    set_aside: BTreeSet<u64>,
    nodes: Vec<Node>,
    streams: Vec<Stream>,
    acknowledged: BTreeSet<u64>,
    /// The node, if any, that has lost journal records and not caught up since. At most one has.
    damaged: Option<usize>,
    numbers: u64,
}

pub(super) fn schedule(seed: u64) -> Result<Trace, String> {
    play(seed, None)
}

fn play(seed: u64, bug: Option<Bug>) -> Result<Trace, String> {
    let (mut world, mut trace) = (World::new(seed, bug), Trace::default());
    let (mut before, mut due) = (0, world.copies);
    for step in 0..STEPS * 10 {
        let at = world.random.random_range(0..world.nodes.len());
        (world.step, world.now) = (step, world.now + Duration::from_millis(5));
        if step == STEPS
            && due == 3
            && seed.is_multiple_of(5)
            && world.register.in_sync.len() == 3
            && world.damaged.is_none()
        {
            // The disk of the last primary stays full.
            (world.nodes[world.register.server as usize].full_until, due) = (usize::MAX, 2);
        }
        if step < STEPS + FAULT_STEPS {
            before = world.acknowledged.len();
            if step < STEPS && world.random.random_ratio(1, 40) {
                world.fault(at);
            }
        } else if world.acknowledged.len() > before + 30 && world.register.in_sync.len() >= due {
            world.check_order()?;
            return world.check(world.acknowledged.iter()).map(|()| trace);
        }
        if world.nodes[at].paused_until <= step {
            world.step(at)?;
        }
        let serving = world.nodes.iter().filter(|node| node.serving.is_some()).count();
        trace.event(&[at as u64, world.register.version, world.acknowledged.len() as u64]);
        trace.state(
            (serving * 16 + world.register.in_sync.len() * 2 + usize::from(world.damaged.is_some()))
                as u64,
        );
    }
    Err(format!("the home does not recover: {:?}", world.register))
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        // A node's first home, which returns to that node, or a later one.
        let (id, in_sync) = (seed % 2 * 100, vec![Replica { node: 0, run: 0 }]);
        let register =
            Home { id, name: "".into(), number: 0, version: 1, epoch: 1, server: 0, in_sync };
        let node = |node| Node {
            copy: Replica { node, run: 0 },
            disk: Disk::default(),
            backup: Disk::default(),
            known: register.clone(),
            knows_left_behind: false,
            serving: None,
            watcher: Watcher::default(),
            poll: None,
            follows: None,
            paused_until: 0,
            cut_off_until: 0,
            full_until: 0,
            drained_until: 0,
            publisher: Publisher::new(0),
        };
        Self {
            random: SmallRng::seed_from_u64(seed),
            bug,
            now: Instant::now(),
            step: 0,
            copies: if seed % 7 < 2 { 1 } else { 3 },
            nodes: (0..3 + seed % 3).map(node).collect(),
            register,
            proposals: Vec::new(),
            left_behind: BTreeSet::new(),
            set_aside: BTreeSet::new(),
            streams: Vec::new(),
            acknowledged: BTreeSet::new(),
            damaged: None,
            numbers: 0,
        }
    }

    fn is_healed(&self) -> bool {
        self.step >= STEPS
    }

    fn is_cut_off(&self, at: usize) -> bool {
        self.step < self.nodes[at].cut_off_until
    }

    fn is_full(&self, at: usize) -> bool {
        self.step < self.nodes[at].full_until
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        from == to
            || !self.is_cut_off(from)
                && !self.is_cut_off(to)
                && self.nodes[to].paused_until <= self.step
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Checks that every in-sync copy has `messages`, because any of them may become the primary.
    fn check<'a>(&self, mut messages: impl Iterator<Item = &'a u64>) -> Result<(), String> {
        let trusted = self.nodes.iter().filter(|node| self.register.in_sync.contains(&node.copy));
        let is_kept = |message: u64| {
            trusted.clone().all(|node| node.disk.has(message))
                || self.set_aside.contains(&message)
                || self.left_behind.iter().any(|at| self.nodes[*at].disk.has(message))
        };
        match messages.find(|message| !is_kept(**message)) {
            Some(message) => Err(format!("message {message} is lost under {:?}", self.register)),
            None => Ok(()),
        }
    }

    fn fault(&mut self, at: usize) {
        let until = self.step + self.random.random_range(0..FAULT_STEPS);
        let other = self.random.random_range(0..self.nodes.len());
        let (now, node) = (self.now, &mut self.nodes[at]);
        match self.random.random_range(0..16) {
            0 | 1 => self.crash(at),
            2 => node.paused_until = until,
            3 => node.cut_off_until = until,
            4 => node.full_until = until,
            5 => node.drained_until = until,
            6 => node.backup = node.disk.clone(),
            7 | 8 => node.follows = None,
            9 => drop(self.proposals.pop()),
            10 => self.close(at, other),
            11 => node.publisher.hang_up(now),
            12 | 13 => self.nodes.iter_mut().for_each(|node| node.watcher.demand(now)),
            _ => node.serving.iter_mut().for_each(|it| it.steward.request_move(now, other as u64)),
        }
    }

    /// Restarts the node, possibly with a truncated journal, a restored backup or an empty disk.
    fn crash(&mut self, at: usize) {
        self.stop_serving(at);
        self.streams
            .iter_mut()
            .filter(|stream| stream.to == at)
            .for_each(|stream| stream.frames.clear());
        let (run, node) = (self.number(), &mut self.nodes[at]);
        (node.poll, node.follows, node.watcher) = (None, None, Watcher::default());
        node.publisher = Publisher::new(run);
        if self.bug != Some(Bug::LostTailVotes) {
            node.copy.run = run;
        }
        let has_mirrors =
            self.copies > 1 && self.register.has_mirrors() && self.left_behind.is_empty();
        if self.damaged.is_none() && has_mirrors && self.random.random() {
            self.damaged = Some(at);
            match self.random.random_range(0..3) {
                0 => node
                    .disk
                    .messages
                    .truncate(self.random.random_range(0..=node.disk.messages.len())),
                1 => node.disk = node.backup.clone(),
                _ => node.disk = Disk::default(),
            }
        }
    }

    fn stop_serving(&mut self, at: usize) {
        self.nodes[at].serving = None;
        (0..self.nodes.len()).for_each(|to| self.close(at, to));
    }

    fn step(&mut self, at: usize) -> Result<(), String> {
        match self.random.random_range(0..12) {
            0 => self.commit()?,
            1 => self.read_register(at),
            2 => self.watch(at),
            3 if !self.is_full(at) => self.clean(at),
            5 => self.publish(at)?,
            6 if !self.is_full(at) => self.take_messages(at),
            4 => self.plan(at),
            _ => {
                for index in 0..self.streams.len() {
                    if self.random.random_ratio(3, 4) {
                        self.send(at, index);
                        self.receive(at, index);
                    }
                }
            }
        }
        self.streams.retain(|stream| stream.is_open || !stream.frames.is_empty());
        self.answer(at);
        Ok(())
    }

    fn commit(&mut self) -> Result<(), String> {
        if self.proposals.is_empty() {
            return Ok(());
        }
        let (next, adopts) =
            self.proposals.swap_remove(self.random.random_range(0..self.proposals.len()));
        if next.version != self.register.version + 1 {
            return Ok(());
        }
        // Count a node with a damaged journal as repaired only once its current run is in the
        // in-sync set. Merely leaving that set is not enough, because a late reply from its
        // previous run may add it back.
        self.damaged.take_if(|at| next.in_sync.contains(&self.nodes[*at].copy));
        self.left_behind.extend(adopts.then_some(self.register.server as usize));
        self.register = next;
        self.check(self.acknowledged.iter())
    }

    /// Starts journal cleaning by copying the oldest record to the end of the journal.
    fn clean(&mut self, at: usize) {
        let Node { serving: Some(serving), disk, .. } = &mut self.nodes[at] else { return };
        if let Some(oldest) = disk.messages.front().copied().filter(|_| serving.purging.is_none()) {
            disk.messages.push_back(oldest);
            serving.server.appended(disk.range().end);
            serving.purging = Some(disk.range().end);
        }
    }

    fn answer(&mut self, at: usize) {
        let Node { serving: Some(serving), disk, .. } = &mut self.nodes[at] else { return };
        let confirmed =
            |bug| if self.bug == Some(bug) { u64::MAX } else { serving.server.confirmed() };
        let (purged, answered) = (confirmed(Bug::PurgedEarly), confirmed(Bug::AcknowledgedEarly));
        if serving.purging.take_if(|end| *end <= purged).is_some() {
            disk.purge(disk.first + 1);
        }
        self.answer_publishers(at, answered);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitting_any_replication_safety_rule_loses_a_message() {
        for bug in [
            Bug::AcknowledgedEarly,
            Bug::OldServerAnswers,
            Bug::PurgedEarly,
            Bug::LostTailVotes,
            Bug::RepeatAnsweredAtOnce,
            Bug::MovedToAStaleCopy,
            Bug::LeftBehindCopyDiscarded,
        ] {
            let loses = |seed| play(seed, Some(bug)).is_err_and(|why| why.contains("is lost"));
            assert!((0..2_000).any(loses), "{bug:?}");
        }
    }

    #[test]
    fn simulation_detects_a_primary_that_stores_a_resent_message_twice() {
        assert!((0..200).any(|seed| {
            play(seed, Some(Bug::RepeatTakenAgain)).is_err_and(|why| why.contains("twice"))
        }));
    }

    #[test]
    fn simulation_detects_a_primary_that_stays_although_its_disk_is_full() {
        let stalls = |seed| {
            play(seed, Some(Bug::FullDiskIgnored))
                .is_err_and(|why| why.contains("does not recover"))
        };
        assert!((0..2_000).any(stalls));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn a_hundred_thousand_schedules_lose_no_acknowledged_message() {
        for seed in 0..100_000 {
            assert_eq!(schedule(seed).err(), None, "seed {seed}");
        }
    }
}
