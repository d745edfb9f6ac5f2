//! Chooses what gives way when the node's room ends. Only overdue sessions are ever chosen.

use std::cmp::Reverse;
use std::sync::Arc;

use super::SessionFacts;

/// Maximum number of sessions in one [`Relief`], which bounds the Raft commands of a round.
const CHOSEN_MAX: usize = 1_000;
/// One round ends at most one in this many absent sessions, because a shortage may be brief.
const ENDED_SHARE: usize = 20;
/// The same while the node refuses work.
const ENDED_SHARE_WHILE_HIGH: usize = 5;
/// One round halves the largest queues that make up one part in this many of the overdue ones.
const HALVED_SHARE: u64 = 10;
/// Absent sessions cause a shortage only if they take one part in this many of the node's memory.
const SESSIONS_SHARE: u64 = 16;
/// The same while the node refuses work.
const SESSIONS_SHARE_WHILE_HIGH: u64 = 128;
/// The same for overdue queues.
const QUEUES_SHARE: u64 = 32;
/// On disk, overdue queues matter if they amount to one part in this many of its reserve.
const RESERVE_SHARE: u64 = 4;

/// What the node is about to run out of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Shortage {
    /// The node's memory limit, if usage is close to the threshold or above it.
    pub memory_limit: Option<u64>,
    /// The memory that must be freed to end the shortage.
    pub excess_bytes: u64,
    /// Whether usage is above the threshold, so that the node refuses work.
    pub is_memory_high: bool,
    /// The bytes that the sockets hold.
    pub socket_bytes: u64,
    /// The disk's reserve, if the free space is close to it.
    pub disk_reserve: Option<u64>,
}

/// What one round does, with the client IDs in the order in which they give way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Relief {
    /// No overdue session causes the shortage.
    Nothing,
    /// The sessions themselves use up the room: end these.
    End(Vec<Arc<str>>),
    /// Queues use up the room: these lose their older half, and their sessions stay.
    Halve(Vec<Arc<str>>),
}

/// The totals of all sessions of a node, and the overdue ones that would give way first.
#[derive(Debug, Default)]
pub struct Survey {
    absent: usize,
    absent_memory: u64,
    /// The memory of all queues and of connected sessions.
    other_memory: u64,
    overdue_queue_memory: u64,
    overdue_queued_bytes: u64,
    to_end: Smallest<(bool, Reverse<std::time::Duration>, Arc<str>, u64)>,
    to_halve: Smallest<(Reverse<u64>, Arc<str>)>,
}

impl Survey {
    /// Adds one session.
    pub fn add(&mut self, session: SessionFacts) {
        self.other_memory += session.queue_memory;
        let Some(away) = session.away else { return self.other_memory += session.own_memory };
        self.absent += 1;
        self.absent_memory += session.own_memory;
        if !session.is_overdue {
            return;
        }
        self.overdue_queue_memory += session.queue_memory;
        self.overdue_queued_bytes += session.queued_bytes;
        let has_queue = session.queued_bytes > 0;
        if has_queue {
            self.to_halve.add((Reverse(session.queued_bytes), session.client_id.clone()));
        }
        let memory = session.own_memory + session.queue_memory;
        self.to_end.add((has_queue, Reverse(away), session.client_id, memory));
    }

    /// Decides on one round.
    #[must_use]
    pub fn relief(self, shortage: Shortage) -> Relief {
        let takes = |bytes, share| shortage.memory_limit.is_some_and(|it| bytes >= it / share);
        let fills_disk = |reserve| self.overdue_queued_bytes >= reserve / RESERVE_SHARE;
        let (share, ended_share) = match shortage.is_memory_high {
            true => (SESSIONS_SHARE_WHILE_HIGH, ENDED_SHARE_WHILE_HIGH),
            false => (SESSIONS_SHARE, ENDED_SHARE),
        };
        if takes(self.absent_memory, share)
            && self.absent_memory > self.other_memory + shortage.socket_bytes
            && !self.to_end.0.is_empty()
        {
            let mut chosen = self.to_end.sorted();
            // A queue is lost only in a later round, if the empty sessions were not enough.
            let has_empty = chosen.first().is_some_and(|(has_queue, ..)| !has_queue);
            chosen.retain(|(has_queue, ..)| !(has_empty && *has_queue));
            chosen.truncate(self.absent.div_ceil(ended_share));
            let chosen = chosen.into_iter().map(|(.., id, memory)| (id, memory));
            return Relief::End(amounting_to(shortage.excess_bytes, chosen));
        }
        let is_cause = takes(self.overdue_queue_memory, QUEUES_SHARE)
            || shortage.disk_reserve.is_some_and(fills_disk);
        if !is_cause || self.to_halve.0.is_empty() {
            return Relief::Nothing;
        }
        let largest = self.to_halve.sorted().into_iter().map(|(Reverse(bytes), id)| (id, bytes));
        Relief::Halve(amounting_to(self.overdue_queued_bytes.div_ceil(HALVED_SHARE), largest))
    }
}

/// The first of the client IDs whose bytes amount to `left`.
fn amounting_to(mut left: u64, sizes: impl Iterator<Item = (Arc<str>, u64)>) -> Vec<Arc<str>> {
    let needed = sizes.map_while(|(id, bytes)| {
        let is_needed = left > 0;
        left = left.saturating_sub(bytes);
        is_needed.then_some(id)
    });
    needed.collect()
}

/// The [`CHOSEN_MAX`] smallest of the items that were added.
#[derive(Debug)]
struct Smallest<T>(std::collections::BinaryHeap<T>);

impl<T: Ord> Default for Smallest<T> {
    fn default() -> Self {
        Self(std::collections::BinaryHeap::new())
    }
}

impl<T: Ord> Smallest<T> {
    fn add(&mut self, item: T) {
        self.0.push(item);
        if self.0.len() > CHOSEN_MAX {
            self.0.pop();
        }
    }

    fn sorted(self) -> Vec<T> {
        self.0.into_sorted_vec()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const MEMORY: Shortage = Shortage {
        memory_limit: Some(100_000),
        excess_bytes: 50_000,
        is_memory_high: false,
        socket_bytes: 0,
        disk_reserve: None,
    };

    fn overdue(id: &str, hours: u64, queued_bytes: u64) -> SessionFacts {
        SessionFacts {
            client_id: id.into(),
            away: Some(Duration::from_hours(hours)),
            is_overdue: true,
            own_memory: 1_000,
            queue_memory: queued_bytes,
            queued_bytes,
            ..SessionFacts::default()
        }
    }

    /// The relief for `sessions`, beside `assured` empty ones that are not overdue.
    fn relief(sessions: &[SessionFacts], assured: usize, shortage: Shortage) -> Relief {
        let other = SessionFacts { is_overdue: false, ..overdue("assured", 1, 0) };
        let mut survey = Survey::default();
        sessions.iter().cloned().chain(vec![other; assured]).for_each(|it| survey.add(it));
        survey.relief(shortage)
    }

    fn ids(names: &[&str]) -> Vec<Arc<str>> {
        names.iter().map(|it| Arc::from(*it)).collect()
    }

    #[test]
    fn empty_sessions_end_first_and_then_the_longest_absent() {
        let all = [overdue("a", 3, 0), overdue("b", 4, 0), overdue("c", 8, 1), overdue("d", 9, 5)];
        assert_eq!(relief(&all, 60, MEMORY), Relief::End(ids(&["b", "a"])));
        assert_eq!(relief(&all[2..], 60, MEMORY), Relief::End(ids(&["d", "c"])));
        assert_eq!(relief(&all, 12, MEMORY), Relief::End(ids(&["b"])), "a twentieth");
        assert_eq!(relief(&[], 60, MEMORY), Relief::Nothing);
    }

    #[test]
    fn no_more_sessions_end_than_the_shortage_needs() {
        let all = [overdue("a", 3, 0), overdue("b", 4, 0), overdue("c", 5, 0)];
        let ended = |excess_bytes| relief(&all, 60, Shortage { excess_bytes, ..MEMORY });
        assert_eq!([1, 1_001].map(ended), [ids(&["c"]), ids(&["c", "b"])].map(Relief::End));
    }

    #[test]
    fn no_session_ends_while_there_is_room_or_something_else_takes_it() {
        let one = [overdue("a", 3, 10)];
        assert_eq!(relief(&one, 60, Shortage::default()), Relief::Nothing);
        assert_eq!(relief(&one, 5, MEMORY), Relief::Nothing);
        assert_eq!(relief(&one, 20, Shortage { socket_bytes: 30_000, ..MEMORY }), Relief::Nothing);
        let backlog = SessionFacts { is_overdue: false, ..overdue("b", 1, 50_000) };
        assert_eq!(relief(&[one[0].clone(), backlog], 20, MEMORY), Relief::Nothing);
    }

    #[test]
    fn few_overdue_sessions_end_only_while_the_node_refuses_work() {
        let (one, high) = ([overdue("a", 3, 0)], Shortage { is_memory_high: true, ..MEMORY });
        assert_eq!(relief(&one, 0, MEMORY), Relief::Nothing);
        assert_eq!(relief(&one, 0, high), Relief::End(ids(&["a"])));
        let large = Shortage { memory_limit: Some(1_000_000), ..high };
        assert_eq!(relief(&one, 0, large), Relief::Nothing);
    }

    #[test]
    fn largest_overdue_queue_is_halved_if_queues_take_the_memory_or_the_disk() {
        let all = [overdue("small", 9, 10), overdue("large", 3, 50_000)];
        let disk = |reserve| Shortage { disk_reserve: Some(reserve), ..Shortage::default() };
        assert_eq!(relief(&all, 20, MEMORY), Relief::Halve(ids(&["large"])));
        assert_eq!(relief(&all, 20, disk(100_000)), Relief::Halve(ids(&["large"])));
        assert_eq!(relief(&all[..1], 20, disk(100_000)), Relief::Nothing);
    }

    #[test]
    fn one_round_is_bounded_and_still_begins_with_the_longest_absent() {
        let all = Vec::from_iter((0..30_000).map(|n| overdue(&n.to_string(), n, 0)));
        let shortage = Shortage { excess_bytes: u64::MAX, ..MEMORY };
        let Relief::End(chosen) = relief(&all, 0, shortage) else { panic!() };
        assert_eq!((chosen.len(), &*chosen[0]), (CHOSEN_MAX, "29999"));
    }
}
