//! Answers vote requests, and finishes elections that need a voter with a slow disk (decision 71).
//!
//! openraft gives a vote one election timeout, and then starts the next term. If storing a vote takes
//! longer than that, no election ends. A candidate therefore *holds* the elections of all voters, has
//! them store their votes for its next term in advance, and only then stands for that term.
//!
//! A leader sends no heartbeat while it waits for its disk. Replacing it helps only if the successor's
//! disk is quick, so a voter that hears of such a wait probes its own.
//!
//! *Invariant:* only openraft counts votes. A vote in advance is an ordinary one, which the election
//! asks for again, and then gets without a write.

use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::VoteResponse;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spanmq_port::RequestError;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::consensus::Consensus;
use crate::leader::stopping;
use crate::options::RaftOptions;
use crate::port::{Candidacy, ClusterPort};
use crate::types::{LogId, NodeId, TypeConfig, Vote};
use crate::voting::Voting;
use crate::{codec, kinds};

/// How long a candidate holds the elections at most. Its own disk may hang meanwhile.
const HOLD_MAX: Duration = Duration::from_secs(20);
/// How long a voter whose probe was quick ignores a slow leader's notices. It covers an election timeout.
const QUICK_FOR: Duration = Duration::from_secs(3);

/// Of two candidates that hold the elections, the lower one gives way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Rank {
    last: Option<LogId>,
    is_quick: bool,
    node: NodeId,
}

/// Asks a voter to start no election for one timeout, and optionally to vote in advance.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hold {
    rank: Rank,
    vote: Option<Vote>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HoldAnswer {
    /// The voter holds its elections, and has granted no vote.
    Held,
    Granted,
    Storing,
    /// The voter holds the elections itself, and has the higher rank.
    Outranked,
}

/// What a candidate asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ballot {
    /// Whether the voter would vote for it. A voter that hears its leader would not.
    PreVote,
    Vote,
}

/// This node's part in elections, as a voter and as a candidate.
pub(crate) struct Elections {
    options: Arc<RaftOptions>,
    consensus: Arc<Consensus>,
    voting: Arc<Voting>,
    port: Arc<ClusterPort>,
    /// How long a vote request waits for the disk. It ends before the candidate stops listening.
    patience: Duration,
    /// Locked while Raft handles a vote request, so that no outdated ones queue up behind it.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Present while this node holds the elections.
    rank: Mutex<Option<Rank>>,
    /// Notified when the leader says that it waits for its disk.
    slow_leader: Notify,
    slow_leader_at: Mutex<Option<Instant>>,
}

impl Elections {
    pub(crate) fn new(
        options: &Arc<RaftOptions>,
        consensus: &Arc<Consensus>,
        voting: &Arc<Voting>,
        port: &Arc<ClusterPort>,
    ) -> Self {
        Self {
            options: options.clone(),
            consensus: consensus.clone(),
            voting: voting.clone(),
            port: port.clone(),
            patience: Duration::from_millis(consensus.raft().config().election_timeout_min) * 3 / 4,
            turn: Arc::default(),
            rank: Mutex::default(),
            slow_leader: Notify::new(),
            slow_leader_at: Mutex::default(),
        }
    }

    /// Passes a vote request to Raft. Returns `None` if this node abstains, as a restored one must, and
    /// fails with [`kinds::STORING`] if its disk takes too long.
    pub(crate) async fn vote(
        &self,
        ballot: Ballot,
        request: Candidacy,
    ) -> Result<Option<VoteResponse<TypeConfig>>, RequestError> {
        if !self.voting.may_vote_for(request.last_log_id) {
            return Ok(None);
        }
        let voted = async {
            let (turn, raft) =
                (self.turn.clone().lock_owned().await, self.consensus.raft().clone());
            let log = self.consensus.log();
            if let Some(given) =
                log.vote().filter(|it| excludes(it, &request.vote, self.consensus.me()))
            {
                return Ok(Some(VoteResponse::new(given, log.last(), false)));
            }
            let voting = tokio::spawn(async move {
                let _turn = turn;
                match ballot {
                    Ballot::PreVote => raft.pre_vote(request.into()).await,
                    Ballot::Vote => raft.vote(request.into()).await,
                }
            });
            voting.await.map_err(stopping)?.map(Some).map_err(stopping)
        };
        let storing = |_| RequestError::failed(kinds::STORING, "the member waits for its disk");
        match timeout(self.patience, voted).await {
            // The candidate would take a slow answer for a grant, and depose this node.
            Err(_) if ballot == Ballot::PreVote && self.consensus.is_leader() => Ok(None),
            voted => voted.map_err(storing)?,
        }
    }

    pub(crate) async fn answer_hold(&self, Hold { rank, vote }: Hold) -> HoldAnswer {
        if *self.rank.lock() > Some(rank) {
            return HoldAnswer::Outranked;
        }
        self.consensus.postpone_election(self.options.election);
        if !rank.is_quick && self.is_quick() {
            // This node would be the better leader.
            self.port.slow_voter().notify_one();
        }
        let Some(vote) = vote else { return HoldAnswer::Held };
        match self.vote(Ballot::Vote, Candidacy { vote, last_log_id: rank.last }).await {
            Ok(Some(answer)) if answer.vote_granted => HoldAnswer::Granted,
            Err(RequestError::Failed { code: kinds::STORING, .. }) => HoldAnswer::Storing,
            _ => HoldAnswer::Held,
        }
    }

    /// Notes that the leader `from` waits for its disk. It may not know yet that it has a successor.
    pub(crate) fn note_slow_leader(&self, from: NodeId) {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::slow-leader-deposed", |_| ());
        if self.consensus.leader().is_none_or(|it| it == from) {
            *self.slow_leader_at.lock() = Some(Instant::now());
            self.slow_leader.notify_one();
        }
    }

    /// Task that starts no election against a slow leader while this node's disk is slow too. Its
    /// own log cannot tell, because it gets an entry only after the leader's sync.
    pub(crate) async fn wait_for_slow_leaders(&self, probe: &Path) {
        let election = self.options.election;
        let is_alive = || self.slow_leader_at.lock().is_some_and(|at| at.elapsed() < election * 2);
        loop {
            self.slow_leader.notified().await;
            let (file, began) = (probe.to_owned(), Instant::now());
            // An error is no slowness, and real writes report it.
            let mut probed = pin!(spanmq_host::blocking(move || spanmq_segment::probe_disk(&file)));
            while timeout(self.options.heartbeat, &mut probed).await.is_err() {
                if is_alive() {
                    self.consensus.postpone_election(election);
                }
            }
            if began.elapsed() < election / 2 {
                sleep(QUICK_FOR).await;
            }
        }
    }

    /// Task that takes over whenever a vote was slow, and ordinary elections have found no leader.
    pub(crate) async fn finish_slow_ones(&self) {
        let (log, me) = (self.consensus.log(), self.consensus.me());
        let mut own_votes = log.watch_vote_time();
        *self.rank.lock() = None;
        loop {
            tokio::select! {
                () = self.port.slow_voter().notified() => {}
                Ok(()) = own_votes.changed() => if self.is_quick() { continue },
            }
            sleep(self.options.election * 2).await;
            if self.undecided_vote().await.is_none()
                || !self.voting.may_stand()
                || !self.port.known().voters().contains(&me)
            {
                continue;
            }
            let rank = Rank { last: log.last(), is_quick: self.is_quick(), node: me };
            *self.rank.lock() = Some(rank);
            tokio::select! {
                () = self.hold(rank) => {}
                _ = timeout(HOLD_MAX, self.stand(rank)) => {}
            }
            *self.rank.lock() = None;
        }
    }

    fn is_quick(&self) -> bool {
        *self.consensus.log().watch_vote_time().borrow() < self.patience
    }

    /// This node's vote once its writes have ended, unless that is for an elected leader.
    async fn undecided_vote(&self) -> Option<Vote> {
        let vote = self.consensus.raft().with_raft_state(|state| *state.vote_ref()).await;
        vote.ok().filter(|it| !it.is_committed())
    }

    /// Like [`Self::undecided_vote`], after the election that is under way has ended.
    async fn vote_after_election(&self) -> Option<Vote> {
        self.undecided_vote().await?;
        sleep(self.options.election / 2).await;
        self.undecided_vote().await
    }

    /// Keeps all voters from starting elections. Returns when another candidate outranks this one.
    async fn hold(&self, rank: Rank) {
        loop {
            self.consensus.postpone_election(self.options.election);
            let hold = Hold { rank, vote: None };
            let (answers, ()) = tokio::join!(self.ask_voters(&hold), sleep(self.options.heartbeat));
            if answers.contains(&HoldAnswer::Outranked) {
                return;
            }
        }
    }

    /// Stands for the next term if a majority votes for that in advance.
    async fn stand(&self, rank: Rank) -> Option<()> {
        let before = self.vote_after_election().await?;
        let hold = Hold { rank, vote: Some(Vote::new(before.leader_id().term + 1, rank.node)) };
        tracing::warn!(
            "a slow disk delays the election of a leader; this node waits for the votes"
        );
        loop {
            let answers = self.ask_voters(&hold).await;
            self.undecided_vote().await.filter(|now| *now == before)?;
            let granted = answers.iter().filter(|it| **it == HoldAnswer::Granted).count();
            if (granted + 1) * 2 > self.port.known().voters().len() {
                break;
            }
            // A voter gives this answer only after its patience, which paces the loop.
            answers.contains(&HoldAnswer::Storing).then_some(())?;
        }
        self.consensus.raft().trigger().elect(false).await.ok()?;
        // The voters must stay held until the winner has stored its victory, and sends heartbeats.
        self.vote_after_election().await.map(drop)
    }

    /// The answers of the other voters that come in time.
    async fn ask_voters(&self, hold: &Hold) -> Vec<HoldAnswer> {
        let (body, limit) = (bytes::Bytes::from(codec::encode(hold)), self.options.election / 2);
        let others = self.port.known().voters().into_iter().filter(|it| *it != hold.rank.node);
        let ask = |peer: spanmq_port::Peer| {
            let body = body.clone();
            async move { codec::decode(&peer.raft(kinds::HOLD, body, limit).await.ok()?).ok() }
        };
        let asked = JoinSet::from_iter(others.filter_map(|it| self.port.peer(it)).map(ask));
        asked.join_all().await.into_iter().flatten().collect()
    }
}

/// Whether the vote that `me` has `given` rules out the one that is `asked` for. openraft would vote
/// again in the same term for a candidate with a higher ID, and the term could then have two leaders.
/// A candidate may still do so, because that ends its own election.
fn excludes(given: &Vote, asked: &Vote, me: NodeId) -> bool {
    let (to, candidate) = (given.leader_id(), asked.leader_id());
    let is_own_election = to.node_id == me && !given.is_committed();
    to.term == candidate.term && to.node_id != candidate.node_id && !is_own_election
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_candidate_votes_twice_in_a_term() {
        let refuses = |given: Vote| excludes(&given, &Vote::new(5, 3), 1);
        assert!(refuses(Vote::new(5, 2)) && refuses(Vote::new_committed(5, 1)));
        assert_eq!(
            [(5, 1), (5, 3), (4, 2)].map(|(term, to)| refuses(Vote::new(term, to))),
            [false; 3]
        );
    }
}
