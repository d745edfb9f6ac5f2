//! Changes of the membership on the leader, see `spanmq_membership::next_step`.
//!
//! openraft takes the second step of a change of voters in the future of whoever asked for the first,
//! and does not answer when a snapshot of the next leader covers the change. So a step is only handed
//! over to it, and what came of that is read off the membership.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};

use openraft::ChangeMembers;
use spanmq_membership::{Goal, Learner, Step, due, next_step};
use spanmq_port::RequestError;
use spanmq_state::{
    Batch, Command,
    command::{ClusterCommand, RouteCommand},
};
use tokio::time::Instant;

use crate::blocking::fail_point;
use crate::core::Core;
use crate::kinds;
use crate::leader_log::{not_leader, read_index, refused, stopping, write};
use crate::standing::{member_set, membership};
use crate::status::is_reachable;
use crate::types::{Metrics, NodeId, NodeInfo};

/// Between two looks what is due.
const PAUSE: Duration = Duration::from_millis(200);
const FORGET_PAUSE: Duration = Duration::from_secs(1);

/// While we lead: ends the change of voters that a leader before us, or an asker who has given up, left
/// half done, and lets learners vote that have caught up.
pub(crate) async fn settle_voters(core: Arc<Core>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        if goal(&core).is_none() {
            continue;
        }
        let _one = core.changing.lock().await;
        // What was due may have been a change under way.
        let Some(goal) = goal(&core) else { continue };
        let settled = async {
            read_index(&core).await?;
            reconfigure(&core, &goal).await
        };
        match settled.await {
            Ok(()) => tracing::info!(?goal, "the voters have changed"),
            Err(error) => tracing::debug!(?goal, %error, "tried again later"),
        }
    }
}

/// While we lead: forgets a removed node again if its announcement reached the log after [`forget`].
/// It would keep its name from a new member, and hold back the feature level.
pub(crate) async fn forget_removed(core: Arc<Core>) {
    loop {
        tokio::time::sleep(FORGET_PAUSE).await;
        if !core.is_leader() || removed_but_announced(&core).is_none() {
            continue;
        }
        let _one = core.changing.lock().await;
        if read_index(&core).await.is_ok()
            && let Some(node) = removed_but_announced(&core)
            && let Err(error) = forget(&core, node).await
        {
            tracing::debug!(node, %error, "tried again later");
        }
    }
}

fn removed_but_announced(core: &Core) -> Option<NodeId> {
    // In this order, because a node is a member before it announces itself.
    let announced: Vec<_> =
        core.replica.read().cluster().members().map(|member| member.id).collect();
    let members = member_set(&core.metrics.borrow());
    announced.into_iter().find(|node| members.is_committed && !members.nodes.contains_key(node))
}

fn goal(core: &Core) -> Option<Goal> {
    if !core.is_leader() {
        return None;
    }
    let metrics = core.metrics.borrow().clone();
    let replication = metrics.replication.as_ref()?;
    let last = metrics.last_log_index.unwrap_or(0);
    let learner = |id| {
        let matched = replication.get(&id).copied().flatten();
        let lag = matched.map(|matched| last.saturating_sub(matched.index));
        Learner { id, lag, answers: is_reachable(core, id) }
    };
    let learners: Vec<_> =
        metrics.membership_config.membership().learner_ids().map(learner).collect();
    due(&member_set(&metrics), core.options.voters_max, &learners)
}

/// Changes the membership until `goal` has come about, not longer than a proposal may take. Given up at
/// any place, the change is ended by [`settle_voters`]. Whoever calls holds [`Core::changing`].
pub(crate) async fn reconfigure(core: &Core, goal: &Goal) -> Result<(), RequestError> {
    let deadline = Instant::now() + core.options.propose_timeout;
    let mut metrics = core.metrics.clone();
    loop {
        let (member_set, at) = {
            let now = metrics.borrow_and_update();
            (member_set(&now), membership(&now))
        };
        match next_step(&member_set, goal).map_err(|refusal| refused(&refusal))? {
            Step::Done => return Ok(()),
            Step::Wait => {}
            step => take(core, step).await?,
        }
        let another = |now: &Metrics| now.current_leader.is_some_and(|leader| leader != core.me);
        let moved = metrics.wait_for(|now| membership(now) != at || another(now));
        match tokio::time::timeout_at(deadline, moved).await {
            Ok(Ok(now)) if membership(&now) == at => return Err(not_leader()),
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return Err(stopping("Raft has ended")),
            Err(_) => {
                let error = "no majority has taken the change of members yet";
                return Err(RequestError::failed(kinds::UNKNOWN_OUTCOME, error));
            }
        }
    }
}

/// Each step changes the membership of that moment, so that one which comes late does no harm.
async fn take(core: &Core, step: Step) -> Result<(), RequestError> {
    let change = match step {
        Step::Done | Step::Wait => return Ok(()),
        Step::Promote(node) => ChangeMembers::AddVoterIds([node].into()),
        Step::Demote(node) => ChangeMembers::RemoveVoters([node].into()),
        Step::Finish { leaving } => {
            fail_point("voters::half").await;
            for node in leaving {
                forget(core, node).await?;
            }
            ChangeMembers::AddVoterIds([].into())
        }
        Step::Put { node, info } => ChangeMembers::SetNodes([(node, info)].into()),
        Step::Drop(node) => {
            forget(core, node).await?;
            ChangeMembers::RemoveNodes([node].into())
        }
    };
    if !core.is_leader() {
        return Err(not_leader());
    }
    hand_over(core, change);
    Ok(())
}

/// The first time that it is polled, the future gives one step to openraft, which carries it out also
/// when the future is gone.
fn hand_over(core: &Core, change: ChangeMembers<NodeId, NodeInfo>) {
    let handed_over = pin!(core.raft.change_membership(change, false));
    let _ = handed_over.poll(&mut Context::from_waker(Waker::noop()));
}

/// Takes the node out of the replicated state, with its routes.
async fn forget(core: &Core, node: NodeId) -> Result<(), RequestError> {
    let incarnation =
        core.replica.read().cluster().member(node).map_or(u64::MAX, |member| member.incarnation);
    let commands = vec![
        Command::Route(RouteCommand::NodeGone { node, incarnation }),
        Command::Cluster(ClusterCommand::RemoveMember { id: node }),
    ];
    write(core, Batch::new(commands)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use spanmq_membership::{JoinRequest, MemberSet};
    use spanmq_port::Purpose;
    use spanmq_state::command::Member;

    use super::*;
    use crate::{PortSecurity, RaftNode, RaftOptions, StartMode, codec};

    /// Longest wait for anything; generous, because the machine may be shared.
    const PATIENCE: Duration = Duration::from_secs(60);

    struct Nodes {
        nodes: Vec<RaftNode>,
        _dir: tempfile::TempDir,
    }

    /// As many nodes as that, of which the first leads.
    async fn nodes(count: u8, tune: impl Fn(&mut RaftOptions)) -> Nodes {
        let dir = tempfile::tempdir().unwrap();
        let mut nodes: Vec<RaftNode> = Vec::new();
        for number in 0..count {
            let (data, name) = (dir.path().join(number.to_string()), format!("n{number}@a"));
            let mut options = RaftOptions::new(data, name, "east", ([127, 0, 0, 1], 0).into());
            options.security = PortSecurity::Dev;
            options.election = Duration::from_secs(4);
            options.start_mode = match nodes.first() {
                None => StartMode::Init,
                Some(first) => StartMode::Join {
                    seeds: vec![first.cluster_addr()],
                    token: None,
                    timeout: Some(PATIENCE),
                },
            };
            tune(&mut options);
            nodes.push(RaftNode::start(options).unwrap());
            let ready = nodes.last().unwrap().ready();
            tokio::time::timeout(PATIENCE, ready).await.unwrap().unwrap();
        }
        Nodes { nodes, _dir: dir }
    }

    async fn holds(core: &Core, what: &str, of: impl Fn(&MemberSet) -> bool) {
        let now = |now: &Metrics| of(&member_set(now)) && membership(now).1;
        let seen = core.metrics_until(PATIENCE, now).await;
        assert!(seen, "{what}: {:?}", member_set(&core.metrics.borrow()));
    }

    fn voters(sets: &[usize]) -> impl Fn(&MemberSet) -> bool {
        move |member_set| member_set.voters.iter().map(|set| set.len()).eq(sets.iter().copied())
    }

    #[tokio::test]
    async fn a_removal_whose_asker_has_given_up_between_its_steps_is_finished() {
        let all = nodes(3, |_| ()).await;
        let (core, gone) = (all.nodes[0].core(), all.nodes[2].id());
        holds(core, "all vote", voters(&[3])).await;
        // Asked once and dropped, it takes the first step only.
        hand_over(core, ChangeMembers::RemoveVoters([gone].into()));
        holds(core, "it is gone", |member_set| {
            voters(&[2])(member_set) && !member_set.nodes.contains_key(&gone)
        })
        .await;
        assert!(core.replica.read().cluster().member(gone).is_none(), "also from the state");
    }

    #[tokio::test]
    async fn a_member_that_tells_its_address_while_it_is_removed_stays_out() {
        let all = nodes(3, |_| ()).await;
        let (core, gone) = (all.nodes[0].core(), all.nodes[2].core());
        holds(core, "all vote", voters(&[3])).await;
        let one = core.changing.lock().await;
        let body = codec::encode(&JoinRequest { node: gone.me, info: gone.info() }).into();
        let follower = all.nodes[1].cluster_addr();
        let mut told = pin!(gone.pool.ask(&follower, Purpose::Join, kinds::MOVED, body, PATIENCE));
        let early = tokio::time::timeout(Duration::from_secs(1), &mut told).await;
        assert!(early.is_err(), "it waits at the leader");
        reconfigure(core, &Goal::Gone(gone.me)).await.unwrap();
        drop(one);
        let answer = told.await.map(drop);
        assert!(!core.members().contains_key(&gone.me), "{answer:?}");
    }

    #[tokio::test]
    async fn an_announcement_that_comes_after_the_removal_is_forgotten() {
        let all = nodes(2, |_| ()).await;
        let (core, gone) = (all.nodes[0].core(), all.nodes[1].id());
        let announced = |node| core.replica.read().cluster().member(node).cloned();
        let until = async |is_announced: bool| {
            while announced(gone).is_some() != is_announced || announced(core.me).is_none() {
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::time::timeout(PATIENCE, until(true)).await.unwrap();
        let late = ClusterCommand::PutMember(Member::clone(&announced(gone).unwrap()));
        all.nodes[0].remove(gone).await.unwrap();
        let one = core.changing.lock().await;
        write(core, Batch::from(Command::Cluster(late))).await.unwrap();
        assert!(announced(gone).is_some());
        drop(one);
        tokio::time::timeout(PATIENCE, until(false)).await.unwrap();
    }

    #[tokio::test]
    async fn a_change_that_no_majority_takes_is_given_up_and_holds_up_no_other() {
        let short = |options: &mut RaftOptions| options.propose_timeout = Duration::from_secs(1);
        let mut all = nodes(2, short).await;
        let core = all.nodes[0].core().clone();
        holds(&core, "both vote", voters(&[2])).await;
        let other = all.nodes.pop().unwrap();
        let id = other.id();
        drop(other);
        let _one = core.changing.lock().await;
        for _ in 0..2 {
            let given_up = reconfigure(&core, &Goal::Gone(id)).await.unwrap_err();
            let open =
                matches!(given_up, RequestError::Failed { code: kinds::UNKNOWN_OUTCOME, .. });
            assert!(open, "{given_up}");
        }
    }
}
