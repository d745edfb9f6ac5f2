//! Batches that were proposed twice count once.
//!
//! A proposer whose leader was lost before it answered does not know what became of its batch, and
//! proposes it again. So each batch carries a number of its proposer, and the state keeps what the
//! last ones led to until their proposer has heard it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::command::{Numbered, Reply};
use crate::digest::EntryHash;
use crate::types::{Incarnation, NodeId};

/// What one batch led to.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Answered {
    pub(crate) index: u64,
    pub(crate) replies: Arc<Vec<Reply>>,
}

/// The batches of one run of a member.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Proposer {
    pub(crate) incarnation: Incarnation,
    /// The highest number applied.
    pub(crate) last: u64,
    /// By number; as many as the member has under way, and the last one.
    pub(crate) answered: BTreeMap<u64, Answered>,
}

/// What members have proposed last.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Proposals {
    pub(crate) proposers: BTreeMap<NodeId, Proposer>,
}

impl Proposals {
    /// What the batch of so many commands led to, if it was applied before.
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

    /// The last batch of a member that was applied, with the incarnation of that member.
    pub(crate) fn last(&self, node: NodeId) -> Option<(Incarnation, u64)> {
        self.proposers.get(&node).map(|known| (known.incarnation, known.last))
    }

    /// Keeps what a batch has led to, and yields it.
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

    /// A member is gone.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.proposers.remove(&node);
    }

    /// 0 when there is nothing, as in clusters that never numbered.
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
    fn a_batch_that_comes_twice_counts_once_and_gives_the_same_answer() {
        let (mut state, changes) = (state(), &mut Changes::default());
        let (first, second) = (setting(1, 1, 1, "a"), setting(1, 2, 1, "b"));
        assert_eq!(state.apply(2, &first, changes), done(2));
        assert_eq!(state.apply(3, &second, changes), done(3));
        assert_eq!(state.apply(4, &first, changes), done(2));
        assert_eq!(state.apply(5, &second, changes), done(3));
        assert_eq!(&*state.cluster().setting("k").unwrap().value, "b");
    }

    #[test]
    fn what_nobody_waits_for_is_dropped_and_never_applied_late() {
        let (mut state, changes) = (state(), &mut Changes::default());
        let late = setting(1, 1, 1, "a");
        state.apply(2, &late, changes);
        state.apply(3, &setting(1, 3, 3, "c"), changes);
        assert_eq!(state.proposals.proposers[&1].answered.len(), 1);
        let nobody_asks = [Reply::Numbered { index: 0 }, Reply::Numbered { index: 0 }];
        for batch in [&late, &setting(1, 2, 2, "b")] {
            assert_eq!(state.apply(4, batch, changes), nobody_asks);
        }
        // After a restart the numbers begin anew, and those of the last run are over.
        assert_eq!(state.apply(5, &setting(2, 1, 1, "d"), changes), done(5));
        assert_eq!(state.apply(6, &setting(1, 4, 4, "e"), changes), nobody_asks);
        assert_eq!(&*state.cluster().setting("k").unwrap().value, "d");
    }

    #[test]
    fn a_snapshot_carries_it_and_it_goes_with_its_member() {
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
    fn whoever_is_no_member_is_answered_but_not_remembered() {
        let (mut state, changes) = (State::default(), &mut Changes::default());
        let batch = setting(1, 1, 1, "a");
        assert_eq!(state.apply(2, &batch, changes), done(2));
        assert_eq!(state.proposals, Proposals::default());
    }

    #[test]
    fn batches_that_share_an_entry_count_one_by_one() {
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
