//! The replication streams from a primary to its mirrors.

use std::collections::VecDeque;
use std::ops::Range;

use rand::Rng;
use spanmq_replica::{History, Resume};
use spanmq_state::{NodeId, Replica};

use super::publishers::Record;
use super::{Bug, Disk, Node, World};

pub(super) enum Frame {
    Hello(History, Range<u64>),
    Append { message: Record, keep: u64 },
}

pub(super) struct Stream {
    pub(super) number: u64,
    pub(super) from: usize,
    pub(super) to: usize,
    /// Whether the primary still has this stream open. Frames in flight arrive even if not.
    pub(super) is_open: bool,
    sent: Option<u64>,
    pub(super) frames: VecDeque<Frame>,
    acks: VecDeque<(Replica, u64)>,
}

impl World {
    /// Opens and closes the streams of the primary `from`, so that exactly `nodes` have one.
    pub(super) fn feed(&mut self, from: usize, nodes: &[NodeId]) {
        for to in 0..self.nodes.len() {
            let is_open =
                self.streams.iter().any(|it| it.is_open && (it.from, it.to) == (from, to));
            let is_wanted = nodes.contains(&(to as u64));
            if is_open && !is_wanted {
                self.close(from, to);
            } else if !is_open && is_wanted && self.reaches(from, to) {
                let (number, disk) = (self.number(), &self.nodes[from].disk);
                let (frames, acks) =
                    ([Frame::Hello(disk.history.clone(), disk.range())].into(), VecDeque::new());
                self.streams.push(Stream {
                    number,
                    from,
                    to,
                    is_open: true,
                    sent: None,
                    frames,
                    acks,
                });
            }
        }
    }

    pub(super) fn close(&mut self, from: usize, to: usize) {
        let between =
            self.streams.iter_mut().filter(|stream| (stream.from, stream.to) == (from, to));
        between.for_each(|stream| stream.is_open = false);
        self.nodes[from].serving.iter_mut().for_each(|serving| serving.server.lost(to as u64));
    }

    /// Runs the primary's end of a replication stream: handles acknowledgements and sends records.
    pub(super) fn send(&mut self, at: usize, index: usize) {
        let is_reached = self.reaches(at, self.streams[index].to);
        let stream = &mut self.streams[index];
        let is_followed = self.nodes[stream.to].follows == Some(stream.number);
        let Node { serving: Some(serving), disk, .. } = &mut self.nodes[at] else { return };
        if stream.from != at || !stream.is_open {
            return;
        }
        for (copy, next) in stream.acks.drain(..).filter(|_| is_reached) {
            match stream.sent {
                None => serving.server.connected(self.now, copy, next),
                Some(_) => serving.server.acked(copy.node, next),
            }
            stream.sent.get_or_insert(next);
        }
        let is_noticed = !is_reached
            || !is_followed && stream.frames.is_empty() && self.random.random_ratio(1, 4);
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
    pub(super) fn receive(&mut self, at: usize, index: usize) {
        let (is_reached, is_full) =
            (!self.is_cut_off(at) && !self.is_cut_off(self.streams[index].from), self.is_full(at));
        let (stream, node) = (&mut self.streams[index], &mut self.nodes[at]);
        while stream.to == at
            && is_reached
            && self.random.random_ratio(7, 8)
            && let Some(frame) = stream.frames.pop_front()
        {
            let disk = &mut node.disk;
            match frame {
                _ if is_full => {
                    node.follows.take_if(|number| *number == stream.number);
                    continue;
                }
                Frame::Hello(history, served) if node.serving.is_none() => {
                    let is_careless = self.bug == Some(Bug::LeftBehindCopyDiscarded);
                    let may_discard = node.known.epoch >= history.epoch() || is_careless;
                    let was_only_here =
                        node.known.server == node.copy.node && !node.known.has_mirrors();
                    let may_be_adopted = node.knows_left_behind || was_only_here && !may_discard;
                    match disk.history.resume(disk.range(), &history, served) {
                        Resume::Refuse => continue,
                        _ if may_be_adopted && !is_careless => continue,
                        Resume::Reset(_) if !may_discard && !disk.messages.is_empty() => continue,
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
