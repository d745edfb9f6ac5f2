//! A list of journal operations that can hold a whole backlog.

use std::borrow::Cow;
use std::sync::Arc;

use crate::JournalOp;
use crate::inbox::Spilled;

/// The number of ops in a block.
const BLOCK_OPS: usize = 4_096;

/// Journal operations in order. A long list keeps its queue entries in the inbox's compact form,
/// in blocks: it grows without being copied, clones share the blocks, and [`Self::into_ops`] frees
/// them one by one. A short list is a plain vector.
#[derive(Debug, Clone, Default)]
pub struct OpList {
    blocks: Vec<Arc<Block>>,
    /// The ops after the last block, fewer than [`BLOCK_OPS`].
    rest: Vec<JournalOp>,
}

#[derive(Debug)]
struct Block {
    /// The entries of the `Enqueued` ops whose sequence numbers ascend.
    queue: Spilled,
    /// All other ops, each with its position in the block.
    others: Vec<(usize, JournalOp)>,
}

impl Block {
    fn pack(ops: impl Iterator<Item = JournalOp>) -> Self {
        let (mut queue, mut others, mut last) = (Spilled::default(), Vec::new(), None);
        for (position, op) in ops.enumerate() {
            match op {
                JournalOp::Enqueued(entry) if Some(entry.seq) > last => {
                    last = Some(entry.seq);
                    queue.push_back(entry, None);
                }
                op => others.push((position, op)),
            }
        }
        queue.shrink_to_fit();
        others.shrink_to_fit();
        Self { queue, others }
    }

    fn unpack(&self) -> Vec<JournalOp> {
        let mut ops = Vec::with_capacity(BLOCK_OPS);
        let mut queue = self.queue.iter().map(JournalOp::Enqueued);
        for (position, op) in &self.others {
            ops.extend(queue.by_ref().take(position - ops.len()));
            ops.push(op.clone());
        }
        ops.extend(queue);
        ops
    }
}

impl OpList {
    /// The number of ops.
    #[must_use]
    pub fn len(&self) -> usize {
        self.blocks.len() * BLOCK_OPS + self.rest.len()
    }

    /// Whether the list has no op.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends an op.
    pub fn push(&mut self, op: JournalOp) {
        self.rest.push(op);
        if self.rest.len() == BLOCK_OPS {
            self.blocks.push(Arc::new(Block::pack(self.rest.drain(..))));
        }
    }

    /// Frees unused capacity.
    pub fn shrink_to_fit(&mut self) {
        self.rest.shrink_to_fit();
    }

    /// The ops in order.
    pub fn iter(&self) -> impl Iterator<Item = Cow<'_, JournalOp>> + Clone {
        let packed = self.blocks.iter().flat_map(|block| block.unpack());
        packed.map(Cow::Owned).chain(self.rest.iter().map(Cow::Borrowed))
    }

    /// Takes the ops in order.
    pub fn into_ops(self) -> impl Iterator<Item = JournalOp> {
        self.blocks.into_iter().flat_map(|block| block.unpack()).chain(self.rest)
    }

    /// Splits the list into short ones, none of which is empty.
    pub fn into_parts(self) -> impl Iterator<Item = Self> {
        let rest = Some(Self { blocks: Vec::new(), rest: self.rest }).filter(|it| !it.is_empty());
        let part = |block| Self { blocks: vec![block], rest: Vec::new() };
        self.blocks.into_iter().map(part).chain(rest)
    }

    /// All ops at their full size. Use it on a short list, such as one of [`Self::into_parts`].
    #[must_use]
    pub fn unpacked(&self) -> Cow<'_, [JournalOp]> {
        match (self.blocks.as_slice(), self.rest.as_slice()) {
            ([], rest) => Cow::Borrowed(rest),
            ([block], []) => Cow::Owned(block.unpack()),
            _ => self.iter().map(Cow::into_owned).collect(),
        }
    }
}

impl Extend<JournalOp> for OpList {
    fn extend<I: IntoIterator<Item = JournalOp>>(&mut self, ops: I) {
        let (ops, len) = (ops.into_iter(), self.rest.len());
        let added = ops.size_hint().0.min(BLOCK_OPS - len);
        if self.rest.capacity() - len < added {
            // Grow by a quarter, because doubling would leave up to half of the memory unused.
            self.rest.reserve_exact(added + len / 4);
        }
        let blocks = self.blocks.len();
        ops.for_each(|op| self.push(op));
        if self.blocks.len() > blocks {
            self.shrink_to_fit();
        }
    }
}

impl FromIterator<JournalOp> for OpList {
    fn from_iter<I: IntoIterator<Item = JournalOp>>(ops: I) -> Self {
        let mut list = Self::default();
        list.extend(ops);
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{InboxEntry, MessageId, QoS, SubscriptionIds};

    fn enqueued(seq: u64) -> JournalOp {
        let (message, ids) = (MessageId([seq as u8; 16]), SubscriptionIds::None);
        let qos = [QoS::AtLeastOnce, QoS::ExactlyOnce][seq as usize / 100 % 2];
        let (size, retain, shared) = (seq as u32, false, None);
        JournalOp::Enqueued(InboxEntry { seq, message, size, qos, retain, ids, shared })
    }

    #[test]
    fn ops_of_any_kind_and_order_come_back_unchanged() {
        let op = |seq: u64| match seq % 7 {
            0 => JournalOp::Dropped { seq },
            1 => enqueued(seq / 2),
            2 => enqueued(seq + 1),
            _ => enqueued(seq),
        };
        for len in [0, 1, BLOCK_OPS, 2 * BLOCK_OPS + 5] {
            let ops = Vec::from_iter((0..len as u64).map(op));
            let list = OpList::from_iter(ops.clone());
            assert_eq!((list.len(), &*list.unpacked()), (len, &*ops));
            let parts = Vec::from_iter(list.clone().into_parts());
            assert_eq!(parts.len(), len.div_ceil(BLOCK_OPS));
            assert_eq!(Vec::from_iter(parts.iter().flat_map(|it| it.unpacked().into_owned())), ops);
            assert_eq!(Vec::from_iter(list.into_ops()), ops);
        }
    }

    #[test]
    fn long_queue_is_packed_and_shared_with_clones() {
        let list = OpList::from_iter((0..3 * BLOCK_OPS as u64).map(enqueued));
        assert_eq!((list.blocks.len(), list.rest.capacity()), (3, 0));
        assert!(list.blocks.iter().all(|block| block.others.is_empty()));
        assert!(Arc::ptr_eq(&list.blocks[0], &list.clone().blocks[0]));
    }
}
