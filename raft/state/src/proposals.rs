//! Deduplicates batches that are proposed more than once.
//!
//! If the leader is lost before it replies, the proposer does not know whether its batch was
//! committed and proposes it again. So each batch has a per-proposer sequence number, and the state
//! keeps the replies to recent batches until their proposer has received them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::command::{Numbered, Reply};
use crate::digest::EntryHash;
use crate::types::{Incarnation, NodeId};

/// The log index and the replies of an applied batch.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Answered {
    pub(crate) index: u64,
    pub(crate) replies: Arc<Vec<Reply>>,
}

/// The deduplication state for one incarnation of a member.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Proposer {
    pub(crate) incarnation: Incarnation,
    /// The highest batch number that was applied.
    pub(crate) last: u64,
    /// Stored replies by batch number: those of the member's in-flight batches, and of its last
    /// batch.
    pub(crate) answered: BTreeMap<u64, Answered>,
}

/// The deduplication state of all members.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Proposals {
    pub(crate) proposers: BTreeMap<NodeId, Proposer>,
}

impl Proposals {
    /// The replies for a duplicate or outdated batch with `commands` commands; `None` if the batch
    /// is new.
    pub(crate) fn answer(&self, of: &Numbered, commands: usize) -> Option<Vec<Reply>> {
        let known = self.proposers.get(&of.node)?;
        if (of.incarnation, of.number) > (known.incarnation, known.last) {
            return None;
        }
        let answered = known.answered.get(&of.number);
        let answered = answered.filter(|_| of.incarnation == known.incarnation);
        Some(match answered {
            Some(known) => reply(known.index, &known.replies),
            None => vec![Reply::Numbered { index: 0 }; commands + 1],
        })
    }

    /// The incarnation and number of the last applied batch of `node`.
    pub(crate) fn last(&self, node: NodeId) -> Option<(Incarnation, u64)> {
        self.proposers.get(&node).map(|known| (known.incarnation, known.last))
    }

    /// Stores the replies to the commands of a newly applied batch. Returns them, preceded by the
    /// reply to the `Numbered` command that starts the batch.
    pub(crate) fn note(&mut self, of: &Numbered, index: u64, replies: Vec<Reply>) -> Vec<Reply> {
        let proposer = self.proposers.entry(of.node).or_default();
        if proposer.incarnation != of.incarnation {
            *proposer = Proposer { incarnation: of.incarnation, ..Proposer::default() };
        }
        proposer.last = of.number;
        proposer.answered = proposer.answered.split_off(&of.awaited);
        let answer = reply(index, &replies);
        proposer.answered.insert(of.number, Answered { index, replies: Arc::new(replies) });
        answer
    }

    /// Discards the deduplication state of a node that is not a member.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.proposers.remove(&node);
    }

    /// The digest of this table. It is 0 when empty, as in clusters that never used numbered
    /// batches.
    pub(crate) fn digest(&self) -> u64 {
        let hashes = self.proposers.iter().map(|(node, proposer)| {
            let hash = EntryHash::new(9).u64(*node).u64(proposer.incarnation).u64(proposer.last);
            let answered = proposer.answered.iter();
            answered.fold(hash, |hash, (number, known)| hash.u64(*number).u64(known.index)).finish()
        });
        hashes.fold(0, u64::wrapping_add)
    }
}

fn reply(index: u64, replies: &[Reply]) -> Vec<Reply> {
    let mut all = Vec::with_capacity(replies.len() + 1);
    all.push(Reply::Numbered { index });
    all.extend_from_slice(replies);
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{
        Batch, ClusterCommand, ClusterReply, Command, LinkCommand, LinkReply, Member,
    };
    use crate::{Changes, SnapshotDecoder, State};

    fn member(id: NodeId) -> Command {
        Command::Cluster(ClusterCommand::PutMember(Member {
            id,
            name: format!("n{id}@a").into(),
            disk_id: id.into(),
            incarnation: 1,
            cluster_addr: "a:1".into(),
            api_addr: "".into(),
            mqtt_addrs: vec![],
            version: "1".into(),
            features: 2,
        }))
    }

    fn setting(incarnation: Incarnation, number: u64, awaited: u64, value: &str) -> Batch {
        let put = ClusterCommand::PutSetting { key: "k".into(), value: Some(value.into()) };
        let of = Numbered { node: 1, incarnation, number, awaited };
        Batch::new(vec![Command::Numbered(of), Command::Cluster(put)])
    }

    fn done(index: u64) -> Vec<Reply> {
        vec![Reply::Numbered { index }, Reply::Cluster(ClusterReply::Done { revision: index })]
    }

    fn state() -> State {
        let mut state = State::default();
        state.apply(1, &Batch::new(vec![member(1), member(2)]), &mut Changes::default());
        state
    }

    #[test]
    fn duplicate_batch_is_applied_once_and_gets_the_same_replies() {
        let (mut state, changes) = (state(), &mut Changes::default());
        let (first, second) = (setting(1, 1, 1, "a"), setting(1, 2, 1, "b"));
        assert_eq!(state.apply(2, &first, changes), done(2));
        assert_eq!(state.apply(3, &second, changes), done(3));
        assert_eq!(state.apply(4, &first, changes), done(2));
        assert_eq!(state.apply(5, &second, changes), done(3));
        assert_eq!(&*state.cluster().setting("k").unwrap().value, "b");
    }

    #[test]
    fn batch_is_skipped_if_its_proposer_no_longer_waits_for_it() {
        let (mut state, changes) = (state(), &mut Changes::default());
        let late = setting(1, 1, 1, "a");
        state.apply(2, &late, changes);
        state.apply(3, &setting(1, 3, 3, "c"), changes);
        assert_eq!(state.proposals.proposers[&1].answered.len(), 1);
        let skipped = [Reply::Numbered { index: 0 }, Reply::Numbered { index: 0 }];
        for batch in [&late, &setting(1, 2, 2, "b")] {
            assert_eq!(state.apply(4, batch, changes), skipped);
        }
        // After a restart the numbering starts again, and batches of the previous incarnation are
        // skipped.
        assert_eq!(state.apply(5, &setting(2, 1, 1, "d"), changes), done(5));
        assert_eq!(state.apply(6, &setting(1, 4, 4, "e"), changes), skipped);
        assert_eq!(&*state.cluster().setting("k").unwrap().value, "d");
    }

    #[test]
    fn dedup_state_survives_a_snapshot_and_is_removed_with_the_member() {
        let (mut state, changes) = (state(), &mut Changes::default());
        let batch = setting(1, 7, 7, "a");
        state.apply(2, &batch, changes);
        let mut decoder = SnapshotDecoder::new(1 << 20);
        for chunk in state.snapshot().encode_chunks() {
            decoder.push(&chunk).unwrap();
        }
        let mut restored = decoder.finish().unwrap();
        assert_eq!(restored, state);
        assert_eq!(restored.apply(3, &batch, changes), done(2));
        let remove = Batch::from(Command::Cluster(ClusterCommand::RemoveMember { id: 1 }));
        restored.apply(4, &remove, changes);
        assert_eq!(restored.proposals, Proposals::default());
    }

    #[test]
    fn batch_of_a_non_member_is_applied_without_keeping_dedup_state() {
        let (mut state, changes) = (State::default(), &mut Changes::default());
        let batch = setting(1, 1, 1, "a");
        assert_eq!(state.apply(2, &batch, changes), done(2));
        assert_eq!(state.proposals, Proposals::default());
    }

    #[test]
    fn batches_in_one_log_entry_are_deduplicated_separately() {
        let (mut state, changes) = (state(), &mut Changes::default());
        let old = setting(1, 1, 1, "a");
        state.apply(2, &old, changes);
        let delete = LinkCommand::Delete { name: "x".into(), expected: None };
        let of = Numbered { node: 2, incarnation: 1, number: 1, awaited: 1 };
        let others = vec![Command::Numbered(of), Command::Link(delete)];
        let joint = [&old.commands[..], &others, &setting(1, 2, 1, "b").commands].concat();
        let gone = Reply::Link(LinkReply::NotFound { name: "x".into() });
        let replies = [done(2), vec![Reply::Numbered { index: 3 }, gone], done(3)].concat();
        assert_eq!(state.apply(3, &Batch::new(joint), changes), replies);
        assert_eq!((state.last_proposed(1), state.last_proposed(2)), (Some((1, 2)), Some((1, 1))));
    }
}
