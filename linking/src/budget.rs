//! Divides the node's memory and disk among the buffers of its links (decision 74).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use spanmq_link_protocol::config::BufferMode;
use spanmq_link_protocol::line::{size, time};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_queue::room::{Owner, Report};
use spanmq_segment::Room;

use crate::Linking;
use crate::buffer::{BASE_BYTES, BufferStats, Share};
use crate::registry::{LinkState, Registry};

/// The memory that a node needs without links or a backlog, with a margin.
const NODE_BYTES: u64 = 48 << 20;
/// The least memory for all links together.
const MEMORY_BYTES_MIN: u64 = 2 << 20;
/// With copies, a node stores its own buffer, and the copies of about three if all nodes lose their remote.
const COPIES_FACTOR: u64 = 4;
/// Sessions leave one part in this many of the space for backlogs to the links.
const KEPT_SHARE: u64 = 8;

/// The memory for all links of a node with this limit.
fn memory_for_links(node_bytes: u64) -> u64 {
    (node_bytes.saturating_sub(NODE_BYTES) / 4).max(MEMORY_BYTES_MIN)
}

/// The size that each of the buffers with the `used` bytes is sure of: half an equal share. The rest of
/// `room` goes to those that need it first.
fn assured(used: &[u64], room: u64) -> u64 {
    let all = used.iter().fold(room, |sum, used| sum.saturating_add(*used));
    all / 2 / used.len().max(1) as u64
}

/// By how many bytes of messages the buffers may still grow on disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskRoom {
    all: u64,
    /// The same for those that lack their assured size, because others have taken it before.
    small: u64,
    /// The same for those below the size that sessions cannot take.
    kept: u64,
}

/// Memory for QoS 0 messages on their way to the buffers. Dropping it frees that.
#[derive(Debug)]
pub struct Reserved(Arc<AtomicU64>, u64);

impl Drop for Reserved {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

impl Registry {
    pub(crate) fn disk_room(&self) -> DiskRoom {
        let (all, small) = (self.space.room_for_links(), self.space.room_for_small_links());
        let kept = self.space.room_above_reserve();
        let [all, small, kept] = [all, small, kept].map(|bytes| bytes / self.copies_factor());
        match self.copies.get().filter(|it| it.are_wanted()).map(|it| it.room()) {
            None | Some(Room::Ample) => DiskRoom { all, small, kept },
            Some(Room::Tight) => DiskRoom { all: 0, small, kept },
            Some(_) => DiskRoom { all: 0, small: 0, kept: 0 },
        }
    }

    /// How much space a buffered message needs at worst.
    fn copies_factor(&self) -> u64 {
        if self.copies.get().is_some_and(|it| it.are_wanted()) { COPIES_FACTOR } else { 1 }
    }

    pub(crate) fn share_of(&self, link: &LinkState, room: DiskRoom) -> Share {
        let links = self.sharing.load(Relaxed).max(1);
        let part = self.space.cleaning_bytes() / links;
        Share {
            memory_bytes: memory_for_links(self.memory_bytes) / links,
            disk_room: room.all.saturating_sub(link.withheld_bytes.load(Relaxed)),
            assured_bytes: link.assured_bytes.load(Relaxed),
            assured_room: room.small,
            kept_bytes: self.kept_bytes.load(Relaxed),
            kept_room: room.kept,
            disk_bytes_min: part / 4,
            file_bytes: if self.space.is_scarce() { part / 4 } else { part },
        }
    }

    /// Updates the shares from the present links and their sizes, and runs the periodic maintenance of
    /// their buffers. Call it about once a second.
    pub(crate) fn maintain_buffers(&self) {
        let (links, room) = (self.all(), self.disk_room());
        self.sharing.store(links.iter().filter(|link| link.needs_share()).count() as u64, Relaxed);
        links.iter().for_each(|link| link.maintain_buffer(self.share_of(link, room)));
        self.settle_surplus(&links);
        self.divide_disk(room);
    }

    /// Updates the sizes on disk that the buffers are sure of. Call it also for a new buffer, because
    /// sessions can fill a small disk before the next maintenance.
    pub(crate) fn divide_disk(&self, room: DiskRoom) {
        let mut links = self.all();
        links.retain(|link| link.needs_share());
        links.retain(|link| link.entry.read().config.buffer.mode == BufferMode::Disk);
        let used = links.iter().map(|link| link.buffer_stats().map_or(0, |it| it.disk_bytes));
        let used = Vec::from_iter(used);
        self.keep_shares(&links, &used);
        let assured = assured(&used, room.all);
        let lacking: u64 = used.iter().map(|it| assured.saturating_sub(*it)).sum();
        for (link, used) in links.iter().zip(used) {
            link.assured_bytes.store(assured, Relaxed);
            link.withheld_bytes.store(if used < assured { 0 } else { lacking }, Relaxed);
        }
    }

    /// Keeps sessions from the disk space that the `links`, whose buffers have `used` bytes, are sure of.
    fn keep_shares(&self, links: &[Arc<LinkState>], used: &[u64]) {
        let copies = self.copies_factor();
        let all = self.space.space_for_backlogs(used.iter().sum()) / KEPT_SHARE / copies;
        let each = (all / links.len().max(1) as u64).min(BASE_BYTES.disk);
        let lacking = links.iter().zip(used).map(|(link, used)| {
            let configured = link.entry.read().config.buffer.disk_max_bytes.as_bytes();
            each.min(configured).saturating_sub(*used)
        });
        self.space.keep_for_links(lacking.sum::<u64>() * copies);
        self.kept_bytes.store(each, Relaxed);
    }

    /// Reports the buffers to the node's ledger. One that is busy keeps its report and its ceiling.
    fn settle_surplus(&self, links: &[Arc<LinkState>]) {
        // The node has each message in the buffer, and again in the journal of its home.
        let home = self.copies.get().filter(|it| it.are_wanted()).map(|it| it.home());
        let (copies, mut owners) = (1 + u64::from(home.is_some()), BTreeSet::new());
        for link in links {
            let Some(buffer) = link.buffer.read().clone() else { continue };
            let owner = Owner::Link(link.entry.read().config.name.as_str().into());
            owners.insert(owner.clone());
            let Some(mut buffer) = buffer.try_lock() else { continue };
            let report = Report { homes: Vec::from_iter(home), ..buffer.report(copies) };
            let (verdicts, outlook) = self.space.settle(owner, report);
            verdicts.into_iter().for_each(|verdict| buffer.follow(verdict, outlook, copies));
        }
        self.space.ledger().retain(|it| !matches!(it, Owner::Link(_)) || owners.contains(it));
    }
}

impl LinkState {
    /// Says how much of its limit the buffer has used, and how long the rest lasts.
    pub(crate) fn buffer_use(&self) -> Option<BufferUse> {
        let BufferStats { bytes, disk_bytes, limit_bytes, full_in_s, full_topics, .. } =
            self.buffer_stats()?;
        if full_topics > 0 {
            let text = format!(
                "a class with latest holds {full_topics} topics, and the node has no memory for more"
            );
            return Some(BufferUse { text, is_high: true });
        }
        let config = self.entry.read().config.clone();
        let (used, configured, place) = match config.buffer.mode {
            BufferMode::Disk => (disk_bytes, &config.buffer.disk_max_bytes, "disk"),
            BufferMode::Memory => (bytes, &config.buffer.memory_max_bytes, "memory"),
        };
        let cause = match limit_bytes < configured.as_bytes() {
            true => format!("its share of the node's {place}"),
            false => format!("buffer.{place}_max_bytes"),
        };
        let rest = match full_in_s {
            Some(0) => ", and is full".to_owned(),
            Some(seconds) => format!(", and is full in about {} at this rate", time(seconds)),
            None => String::new(),
        };
        let text =
            format!("the buffer holds {} of {} ({cause}){rest}", size(used), size(limit_bytes));
        Some(BufferUse { text, is_high: used > limit_bytes / 4 * 3 })
    }
}

/// How full a buffer is.
pub(crate) struct BufferUse {
    pub(crate) text: String,
    /// Whether it has used three quarters of its limit.
    pub(crate) is_high: bool,
}

impl BufferUse {
    pub(crate) fn as_overflow(&self) -> Reason {
        let past = if self.is_high { "" } else { "within the last minute; now " };
        Reason::of_this_node(ReasonWord::BufferFull, &format!("{past}{}", self.text))
    }
}

impl Linking {
    /// Reserves memory for QoS 0 messages until they have reached their buffers. `None` if those that
    /// wait already take as much as all buffers may, so that these must be dropped.
    #[must_use]
    pub fn reserve(&self, bytes: u64) -> Option<Reserved> {
        let waiting = &self.registry.waiting_bytes;
        let (before, reserved) =
            (waiting.fetch_add(bytes, Relaxed), Reserved(waiting.clone(), bytes));
        (before < memory_for_links(self.registry.memory_bytes)).then_some(reserved)
    }

    /// Counts a message for `link` that was dropped because [`Self::reserve`] had no memory.
    pub fn count_overflow(&self, link: &str, id: &[u8; 16]) {
        if spanmq_trace::is_on() {
            let step = spanmq_trace::Step::new(spanmq_trace::Kind::Dropped).link(link);
            spanmq_trace::tracer().followed(id, step.cause(spanmq_trace::Cause::LowMemory));
        }
        self.registry.get(link).inspect(|link| _ = link.shed.fetch_add(1, Relaxed));
    }

    /// The estimated memory of each link's buffer on this node.
    #[must_use]
    pub fn memory_by_link(&self) -> Vec<(Arc<str>, u64)> {
        let memory = |link: Arc<LinkState>| {
            let bytes = link.buffer_stats()?.memory_bytes;
            Some((link.entry.read().config.name.as_str().into(), bytes))
        };
        self.registry.all().into_iter().filter_map(memory).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_buffer_leaves_the_others_half_an_equal_share() {
        assert_eq!(assured(&[700], 100), 400);
        assert_eq!(assured(&[400, 0, 30], 170), 100);
    }

    #[test]
    fn links_get_a_quarter_of_the_memory_that_the_node_itself_does_not_need() {
        let megabytes = |node: u64| memory_for_links(node << 20) >> 20;
        assert_eq!([32, 64, 128, 1_024].map(megabytes), [2, 4, 20, 244]);
    }
}
