//! The tasks of `voting`: exchanging reports with the other voters, and ending the restrictions of
//! a restored member.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::task::JoinSet;

use super::announcer::Announcer;
use crate::consensus::Consensus;
use crate::identity::Identity;
use crate::port::ClusterPort;
use crate::types::NodeId;
use crate::voting::{Report, Voting};
use crate::{codec, kinds};

/// Interval between reports. A copy of the data directory that is younger than this, as seen by
/// the other voters, is detected only by the leader.
const PAUSE: Duration = Duration::from_secs(1);
/// The interval while this node is starting or restored. It is below the election timeout, so that
/// a restored node usually learns that before it would stand for election.
const SHORT_PAUSE: Duration = Duration::from_millis(100);
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Task that exchanges reports with the other voters, and lets Raft start elections only while
/// this node may stand. An idle cluster sends nothing.
pub(crate) async fn exchange_reports(
    identity: &Identity,
    consensus: &Consensus,
    port: &ClusterPort,
    voting: &Arc<Voting>,
) {
    let mut delivered: BTreeMap<NodeId, Report> = BTreeMap::new();
    loop {
        let voters = port.known().voters();
        delivered.retain(|id, _| voters.contains(id));
        let (restored, mut asked) = (voting.restored_members(), JoinSet::new());
        let others = voters.iter().filter(|id| **id != consensus.me());
        for id in others.copied().filter(|_| voters.contains(&consensus.me())) {
            let report = voting.report_for(id);
            let is_due = delivered.get(&id) != Some(&report)
                || restored.contains(&id)
                || restored.contains(&consensus.me());
            if let Some(peer) = port.peer(id).filter(|_| is_due) {
                let voting = voting.clone();
                asked.spawn(async move { (id, exchange(&voting, &peer, report).await) });
            }
        }
        for (id, report) in asked.join_all().await {
            match report {
                Some(report) => delivered.insert(id, report),
                None => delivered.remove(&id),
            };
        }
        consensus.allow_elections(voting.may_stand());
        if !run_blocking(voting, Voting::save).await {
            return;
        }
        let is_starting = identity.is_member() && !identity.is_incarnation_final();
        let is_urgent = is_starting || voting.is_restored();
        spanmq_supervisor::next_tick(if is_urgent { SHORT_PAUSE } else { PAUSE }).await;
    }
}

/// Task that lets Raft start elections again as soon as a postponement ends.
pub(crate) async fn resume_elections(consensus: &Consensus, voting: &Voting) {
    let mut postponed = consensus.watch_postponement();
    while postponed.changed().await.is_ok() {
        let until = *postponed.borrow_and_update();
        crate::blocking::sleep_until(until).await;
        consensus.allow_elections(voting.may_stand());
    }
}

/// Sends `report` and processes the answer. Returns the report unless it must be sent again.
async fn exchange(voting: &Voting, peer: &spanmq_port::Peer, report: Report) -> Option<Report> {
    let id = peer.node().0;
    let answer = peer.raft(kinds::REPORT, codec::encode(&report).into(), ASK_TIMEOUT).await;
    match answer.ok().and_then(|answer| codec::decode(&answer).ok()) {
        Some(answer) => voting.receive(id, answer),
        None => {
            voting.note_silent(id);
            return None;
        }
    }
    Some(report)
}

/// Task that lets a restored node vote again once it has applied all that a leader has committed.
pub(crate) async fn catch_up(consensus: &Consensus, announcer: &Announcer, voting: &Arc<Voting>) {
    let mut restored = voting.watch_restored();
    while restored.wait_for(|is_restored| *is_restored).await.is_ok() {
        if announcer.read_barrier().await.is_ok() {
            if !run_blocking(voting, Voting::note_caught_up).await {
                return;
            }
            consensus.allow_elections(true);
        }
        tokio::time::sleep(SHORT_PAUSE).await;
    }
}

/// Runs `write` off the Raft threads. Returns false if the runtime is stopping, after which the
/// caller must not use its timers.
async fn run_blocking(voting: &Arc<Voting>, write: fn(&Voting)) -> bool {
    let voting = voting.clone();
    let written = spanmq_host::spawn_blocking(move || write(&voting)).await;
    !written.is_err_and(|error| error.is_cancelled())
}
