//! Simulates one home on three to five nodes: `spanmq-replica` under crashes, partitions, pauses
//! and damaged disks.
//!
//! Raft is modelled as a register. Proposals take effect at any later time or never, and nodes read
//! it with a delay. A node may suspect the primary at any time. No subscriber consumes messages, so
//! the primary's journal must keep every acknowledged message through all cleaning, exactly once
//! and in its publisher's order.

mod publishers;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use spanmq_replica::{CopyStatus, History, Primary, Resume, fail_over, move_to};
use spanmq_state::{Home, NodeId, Replica};

use self::publishers::{Inbox, Publisher, Record};
use super::Trace;

const STEPS: usize = 1_500;

/// A planted bug that omits one safety rule, to show that the simulation detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    AcknowledgedEarly,
    OldServerAnswers,
    PurgedEarly,
    LostTailVotes,
    RepeatAnsweredAtOnce,
    RepeatTakenAgain,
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
    inbox: Inbox,
    /// During journal cleaning: the journal's end position just after the oldest record was copied
    /// there. The original is purged once the mirrors have confirmed this position.
    purging: Option<u64>,
}

struct Node {
    copy: Replica,
    disk: Disk,
    backup: Disk,
    known: Home,
    serving: Option<Serving>,
    /// A failover in progress, in which this node asks the others for the status of their copies:
    /// the home's register, the nodes still to ask, and the replies so far.
    poll: Option<(Home, Vec<NodeId>, Vec<CopyStatus>)>,
    /// The number of the replication stream from which this node accepts appends.
    follows: Option<u64>,
    paused_until: usize,
    publisher: Publisher,
}

enum Frame {
    Hello(History, Range<u64>),
    Append { message: Record, keep: u64 },
}

struct Stream {
    number: u64,
    from: usize,
    to: usize,
    /// Whether the primary still has this stream open. Frames in flight arrive even if not.
    is_open: bool,
    sent: Option<u64>,
    frames: VecDeque<Frame>,
    acks: VecDeque<(Replica, u64)>,
}

struct World {
    random: SmallRng,
    bug: Option<Bug>,
    now: Instant,
    register: Home,
    proposals: Vec<Home>,
    nodes: Vec<Node>,
    streams: Vec<Stream>,
    wanted: Vec<NodeId>,
    acknowledged: BTreeSet<u64>,
    /// The node, if any, that has lost journal records and not caught up since. At most one has.
    damaged: Option<usize>,
    numbers: u64,
    is_healed: bool,
}

pub(super) fn schedule(seed: u64) -> Result<Trace, String> {
    play(seed, None)
}

fn play(seed: u64, bug: Option<Bug>) -> Result<Trace, String> {
    let (mut world, mut trace) = (World::new(seed, bug), Trace::default());
    let mut before = 0;
    for step in 0..STEPS * 20 {
        let at = world.random.random_range(0..world.nodes.len());
        world.is_healed = step >= STEPS;
        world.now += Duration::from_millis(5);
        if !world.is_healed {
            before = world.acknowledged.len();
            if world.random.random_ratio(1, 25) {
                world.fault(at, step);
            }
        } else if world.acknowledged.len() > before && world.register.in_sync.len() >= 3 {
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
        let in_sync = vec![Replica { node: 0, run: 0 }];
        let register =
            Home { id: 0, name: "".into(), number: 0, version: 1, epoch: 1, server: 0, in_sync };
        let node = |node| Node {
            copy: Replica { node, run: 0 },
            disk: Disk::default(),
            backup: Disk::default(),
            known: register.clone(),
            serving: None,
            poll: None,
            follows: None,
            paused_until: 0,
            publisher: Publisher::new(0),
        };
        Self {
            random: SmallRng::seed_from_u64(seed),
            bug,
            now: Instant::now(),
            nodes: (0..3 + seed % 3).map(node).collect(),
            register,
            proposals: Vec::new(),
            streams: Vec::new(),
            wanted: vec![0, 1, 2],
            acknowledged: BTreeSet::new(),
            damaged: None,
            numbers: 0,
            is_healed: false,
        }
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Checks that every in-sync copy has `messages`, because any of them may become the primary.
    fn check<'a>(&self, mut messages: impl Iterator<Item = &'a u64>) -> Result<(), String> {
        let trusted = self.nodes.iter().filter(|node| self.register.in_sync.contains(&node.copy));
        match messages.find(|message| trusted.clone().any(|node| !node.disk.has(**message))) {
            Some(message) => Err(format!("message {message} is lost under {:?}", self.register)),
            None => Ok(()),
        }
    }

    fn fault(&mut self, at: usize, step: usize) {
        match self.random.random_range(0..13) {
            0 | 1 => self.crash(at),
            2 => self.nodes[at].paused_until = step + self.random.random_range(0..300),
            3 => self.nodes[at].backup = self.nodes[at].disk.clone(),
            4 => self.nodes[at].follows = None,
            5 => drop(self.proposals.pop()),
            6 => self.wanted = (0..3).map(|next| ((at + next) % self.nodes.len()) as u64).collect(),
            7 if self.nodes[at].serving.is_some() => {
                self.stop_serving(at);
                let known = &self.nodes[at].known;
                self.proposals.push(move_to(known, known.in_sync[step % known.in_sync.len()].node));
            }
            8 => self.close(at, step % self.nodes.len()),
            9 => self.nodes[at].publisher.hang_up(self.now),
            _ => self.suspect(at),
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
        (node.poll, node.follows, node.known) = (None, None, self.register.clone());
        node.publisher = Publisher::new(run);
        if self.bug != Some(Bug::LostTailVotes) {
            node.copy.run = run;
        }
        if self.damaged.is_none() && self.register.in_sync.len() > 1 && self.random.random() {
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

    fn close(&mut self, from: usize, to: usize) {
        let between =
            self.streams.iter_mut().filter(|stream| (stream.from, stream.to) == (from, to));
        between.for_each(|stream| stream.is_open = false);
        self.nodes[from].serving.iter_mut().for_each(|serving| serving.server.lost(to as u64));
    }

    fn step(&mut self, at: usize) -> Result<(), String> {
        match self.random.random_range(0..12) {
            0 => self.commit()?,
            1 => self.read_register(at),
            2 => self.poll(at),
            3 => self.clean(at),
            5 => self.publish(at)?,
            6 => self.take_messages(at),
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
        let next = self.proposals.swap_remove(self.random.random_range(0..self.proposals.len()));
        if next.version != self.register.version + 1 {
            return Ok(());
        }
        // Count a node with a damaged journal as repaired only once its current run is in the
        // in-sync set. Merely leaving that set is not enough, because a late reply from its
        // previous run may add it back.
        self.damaged.take_if(|at| next.in_sync.contains(&self.nodes[*at].copy));
        self.register = next;
        self.check(self.acknowledged.iter())
    }

    fn read_register(&mut self, at: usize) {
        let before = std::mem::replace(&mut self.nodes[at].known, self.register.clone());
        if before.epoch != self.register.epoch {
            self.stop_serving(at);
        }
        let node = &mut self.nodes[at];
        let end = node.disk.range().end;
        if let Some(serving) = &mut node.serving {
            serving.server.registered(&node.known);
        } else if node.known.server == node.copy.node
            && node.known.in_sync.contains(&node.copy)
            && let Some(history) = node.disk.history.begin(node.known.epoch, end)
        {
            let server = Primary::new(self.now, node.known.clone(), end);
            node.serving = Some(Serving { server, inbox: Inbox::default(), purging: None });
            (node.disk.history, node.follows) = (history, None);
        } else if self.nodes[self.register.server as usize].serving.is_none()
            && self.random.random()
        {
            self.suspect(at);
        }
    }

    fn suspect(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let others =
            node.known.in_sync.iter().map(|copy| copy.node).filter(|other| *other != at as u64);
        if node.serving.is_none() {
            node.poll.get_or_insert((node.known.clone(), others.collect(), Vec::new()));
        }
    }

    fn copy_status(&self, at: usize) -> CopyStatus {
        let Node { copy, disk, serving, .. } = &self.nodes[at];
        let active_in = if serving.is_some() { disk.history.epoch() } else { 0 };
        CopyStatus { copy: *copy, position: disk.history.position(disk.range().end), active_in }
    }

    fn poll(&mut self, at: usize) {
        let Some((home, mut others, mut answers)) = self.nodes[at].poll.take() else { return };
        if let Some(other) = others.pop() {
            if self.is_healed || self.random.random() {
                answers.push(self.copy_status(other as usize));
            }
            self.nodes[at].poll = Some((home, others, answers));
        } else {
            // Failover is only safe if a node with a damaged journal hears from an intact copy, so
            // such a node waits for at least one reply.
            let waits = answers.is_empty() && self.damaged == Some(at);
            self.proposals.extend(fail_over(&home, &self.copy_status(at), &answers, waits));
        }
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

    fn plan(&mut self, at: usize) {
        for to in (0..self.nodes.len()).filter(|to| *to != at) {
            let (number, node) = (self.number(), &self.nodes[at]);
            let is_there = self.streams.iter().any(|it| it.is_open && (it.from, it.to) == (at, to));
            if node.serving.is_some() && !is_there {
                let frames = [Frame::Hello(node.disk.history.clone(), node.disk.range())].into();
                self.streams.push(Stream {
                    number,
                    from: at,
                    to,
                    is_open: true,
                    sent: None,
                    frames,
                    acks: VecDeque::new(),
                });
            }
        }
        let planned = self.nodes[at]
            .serving
            .as_mut()
            .and_then(|it| it.server.plan(self.now, &self.wanted, 3));
        self.proposals.extend(planned);
    }

    /// Runs the primary's end of a replication stream: handles acknowledgements and sends records.
    fn send(&mut self, at: usize, index: usize) {
        let stream = &mut self.streams[index];
        let is_followed = self.nodes[stream.to].follows == Some(stream.number);
        let Node { serving: Some(serving), disk, .. } = &mut self.nodes[at] else { return };
        if stream.from != at || !stream.is_open {
            return;
        }
        for (copy, next) in stream.acks.drain(..) {
            match stream.sent {
                None => serving.server.connected(self.now, copy, next),
                Some(_) => serving.server.acked(copy.node, next),
            }
            stream.sent.get_or_insert(next);
        }
        let is_noticed = !is_followed && stream.frames.is_empty() && self.random.random_ratio(1, 4);
        if is_noticed || stream.sent.is_some_and(|sent| sent < disk.first) {
            let to = stream.to;
            return self.close(at, to);
        }
        while let Some(sent) = stream.sent.as_mut().filter(|sent| **sent < disk.range().end) {
            let message = disk.messages[(*sent - disk.first) as usize];
            *sent += 1;
            stream.frames.push_back(Frame::Append {
                message,
                keep: if *sent == disk.range().end { disk.first } else { 0 },
            });
        }
    }

    /// Runs the mirror's end of a replication stream: applies frames and acknowledges them.
    fn receive(&mut self, at: usize, index: usize) {
        let (stream, node) = (&mut self.streams[index], &mut self.nodes[at]);
        while stream.to == at
            && self.random.random_ratio(7, 8)
            && let Some(frame) = stream.frames.pop_front()
        {
            let disk = &mut node.disk;
            match frame {
                Frame::Hello(history, served) if node.serving.is_none() => {
                    match disk.history.resume(disk.range(), &history, served) {
                        Resume::Refuse => continue,
                        Resume::Truncate(next) => {
                            disk.messages.truncate((next - disk.first) as usize)
                        }
                        Resume::Reset(first) => *disk = Disk { first, ..Disk::default() },
                    }
                    (disk.history, node.follows) = (history, Some(stream.number));
                }
                Frame::Append { message, keep } if node.follows == Some(stream.number) => {
                    disk.messages.push_back(message);
                    disk.purge(keep);
                }
                Frame::Append { .. } if self.bug == Some(Bug::OldServerAnswers) => {}
                _ => continue,
            }
            stream.acks.push_back((node.copy, disk.range().end));
        }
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
    #[ignore = "takes minutes"]
    fn a_hundred_thousand_schedules_lose_no_acknowledged_message() {
        for seed in 0..100_000 {
            assert_eq!(schedule(seed).err(), None, "seed {seed}");
        }
    }
}
