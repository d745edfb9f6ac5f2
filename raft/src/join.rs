//! Joining a cluster, and announcing this node to it after a join or restart. `bootstrap` creates a
//! cluster, and `members` reacts to membership changes.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use spanmq_membership::{
    HandshakeResult, JoinAnswer, JoinAttempt, JoinDeadline, JoinRequest, Next, NotJoined,
    SeedAnswer,
};
use spanmq_port::{
    Acceptor, ClusterId, Credentials, DialError, EnrolError, JoinToken, PeerId, Port, Purpose,
    Refusal, RequestError, Security, enrol,
};
use spanmq_state::{
    Batch, Command, Reply,
    command::{ClusterCommand, ClusterReply, Member},
};
use spanmq_text::with_causes;

use crate::core::{Core, Phase};
use crate::handlers::{Joins, Queries, RaftRequests, Wires};
use crate::leader::{self, LeaderRequest};
use crate::options::PortSecurity;
use crate::stage::{CERTIFICATES, JoinError, fail, record_has_log};
use crate::{address, codec, kinds};

/// Pause between two rounds of contacting all seeds.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Pause before the node retries an announcement that failed because its name was taken.
const NAME_PAUSE: Duration = Duration::from_secs(2);
const ASK_TIMEOUT: Duration = Duration::from_secs(8);
/// How long an admitted node waits for its first log entry before it repeats the join request.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens the cluster port unless it is open already. The port's credentials must be set first.
pub(crate) async fn listen(core: &Arc<Core>, address: SocketAddr) -> Result<(), JoinError> {
    if core.port.lock().is_some() {
        return Ok(());
    }
    let acceptor = Acceptor::new()
        .raft(RaftRequests(Arc::downgrade(core)))
        .query(Queries(Arc::downgrade(core)))
        .join(Joins(Arc::downgrade(core)))
        .wires(Wires(Arc::downgrade(core)));
    let port = Port::listen(address, core.context.clone(), acceptor).await?;
    let in_use = port.local_addr().to_string();
    let address = core.options.advertise.clone().unwrap_or(in_use);
    core.context.update_identity(|identity| identity.address.clone_from(&address));
    *core.advertised.lock() = address;
    *core.port.lock() = Some(port);
    Ok(())
}

/// Joins a cluster through `seeds`. Implements `--join`, and `cluster join` on a waiting node.
pub(crate) async fn join(
    core: &Arc<Core>,
    seeds: &[String],
    token: Option<&JoinToken>,
    timeout: Option<Duration>,
) -> Result<(), JoinError> {
    core.phase.send_replace(Phase::Joining);
    let began = Instant::now();
    if let PortSecurity::ClusterCa = core.options.security {
        let credentials = get_certificate(core, seeds, token, timeout).await?;
        core.context.replace_security(Security::Tls(credentials));
    }
    // Listen before sending the request, because the leader dials us as soon as it has admitted us.
    // Unknown nodes are refused while we belong to no cluster.
    listen(core, core.options.listen).await?;
    ask_seeds(core, seeds, timeout.map(|limit| limit.saturating_sub(began.elapsed()))).await?;
    become_member(core, seeds.to_vec());
    Ok(())
}

async fn get_certificate(
    core: &Core,
    seeds: &[String],
    token: Option<&JoinToken>,
    timeout: Option<Duration>,
) -> Result<Arc<Credentials>, JoinError> {
    let dir = core.dir.join(CERTIFICATES);
    if let Some(known) = Credentials::load(&dir)? {
        return Ok(known);
    }
    let options = &core.options;
    if let Some(secret) = &options.secret {
        let (name, node_name) = (&options.cluster_name, &options.node_name);
        return Ok(Credentials::of_secret(&dir, name, node_name, secret)?);
    }
    let token = token.ok_or(JoinError::TokenMissing)?;
    let mut deadline = JoinDeadline::new(Instant::now(), timeout);
    loop {
        let mut answers = Vec::new();
        for seed in seeds {
            let enrolled =
                enrol(seed, &options.dial_map, token, &options.node_name, &dir, &options.port);
            answers.push(match enrolled.await {
                Ok(credentials) => return Ok(credentials),
                Err(EnrolError::Store(error)) => return Err(error.into()),
                Err(error) if error.is_final() => SeedAnswer::Refused(with_causes(&error)),
                Err(error) => SeedAnswer::NotNow(with_causes(&error)),
            });
        }
        deadline.round(Instant::now(), answers)?;
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

/// Contacts the seeds in turn until one admits this node, then adopts that seed's cluster.
pub(crate) async fn ask_seeds(
    core: &Arc<Core>,
    seeds: &[String],
    timeout: Option<Duration>,
) -> Result<(), JoinError> {
    let own = core.info().addr;
    let others = seeds.iter().filter(|seed| **seed != own).cloned().collect();
    let mut attempt = JoinAttempt::new(Instant::now(), others, timeout);
    // `cluster init` may make this node a member while the loop polls other waiting nodes.
    while !is_member(core) {
        match attempt.next(Instant::now())? {
            Next::Ask(seed) => {
                if ask_seed(core, &mut attempt, &seed).await? {
                    return Ok(());
                }
            }
            Next::Pause { others_waiting } => {
                if others_waiting {
                    tracing::info!(
                        "no cluster yet: waiting for `spanmq cluster init` on one of the nodes"
                    );
                }
                tokio::time::sleep(ROUND_PAUSE).await;
            }
        }
    }
    Ok(())
}

/// Sends a join request to one seed, and returns whether this node is a member afterwards.
async fn ask_seed(core: &Core, attempt: &mut JoinAttempt, seed: &str) -> Result<bool, JoinError> {
    let _one = core.join_lock.lock().await;
    if is_member(core) {
        return Ok(true);
    }
    if !attempt.on_handshake(handshake_result(core.pool.greet(seed).await)) {
        return Ok(false);
    }
    let request = JoinRequest { node: core.me, info: core.info() };
    let body = codec::encode(&request).into();
    let (verdict, cluster) =
        match core.pool.ask(seed, Purpose::Join, kinds::JOIN, body, ASK_TIMEOUT).await {
            Ok((peer, _)) => (JoinAnswer::Admitted, peer.cluster_id),
            Err(RequestError::Failed { code: kinds::REFUSED, message }) => {
                (JoinAnswer::Refused(message), None)
            }
            Err(error) => (JoinAnswer::NotNow(format!("{seed}: {error}")), None),
        };
    let is_in = attempt.on_join_answer(verdict)?;
    if is_in {
        tracing::info!(%seed, "this node was let in; waiting for the cluster's log");
    }
    cluster.map_or(Ok(()), |id| adopt(core, id.0))?;
    Ok(is_in)
}

fn handshake_result(result: Result<PeerId, DialError>) -> HandshakeResult {
    match result {
        Ok(_) => HandshakeResult::Welcome,
        Err(DialError::Refused(Refusal::NotReady)) => HandshakeResult::NoCluster,
        // The seed is this node under another address, which is no reason to give up.
        Err(error @ DialError::Refused(Refusal::Itself)) => {
            HandshakeResult::NotNow(with_causes(&error))
        }
        Err(error) if error.is_final() => HandshakeResult::Refused(with_causes(&error)),
        Err(error) => HandshakeResult::NotNow(with_causes(&error)),
    }
}

fn is_member(core: &Core) -> bool {
    spanmq_membership::is_member(core.identity.lock().cluster.as_ref())
}

fn adopt(core: &Core, id: [u8; 16]) -> Result<(), JoinError> {
    let name = &core.options.cluster_name;
    core.update_identity(|identity| spanmq_membership::adopt(&mut identity.cluster, id, name))?;
    core.context.update_identity(|identity| identity.cluster_id = Some(ClusterId(id)));
    Ok(())
}

/// Enters the member phase and starts the announcement task. `asked` holds the seeds if the node
/// has just joined through them.
pub(crate) fn become_member(core: &Arc<Core>, asked: Vec<String>) {
    core.phase.send_replace(Phase::Member);
    tokio::spawn(announce(core.clone(), asked));
}

/// Announces this incarnation of the node to the cluster, once the node has a log and a leader.
async fn announce(core: Arc<Core>, asked: Vec<String>) {
    // Wait for the first log entry. From then on this node's vote may count.
    while !core.metrics_until(LOG_TIMEOUT, |now| now.last_log_index.is_some()).await {
        // A node that is removed before its first entry is never notified, so repeat the join
        // request, as after a restart.
        let asked = ask_seeds(&core, &asked, Some(LOG_TIMEOUT)).await;
        if let Err(error @ JoinError::NotJoined(NotJoined::Refused { .. })) = asked {
            return fail(&core, &error);
        }
    }
    if let Err(error) = record_has_log(&core) {
        tracing::error!(%error, "the identity file cannot be written");
    }
    announce_member(&core).await;
}

/// Writes this node's addresses, version and incarnation to the replicated state. Retries until
/// that is done or the node stops being a member.
pub(crate) async fn announce_member(core: &Arc<Core>) {
    while *core.phase.borrow() == Phase::Member {
        if address::report_address(core).await
            && address::read_barrier(core).await.is_ok()
            && propose_member(core).await
        {
            return;
        }
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

async fn propose_member(core: &Arc<Core>) -> bool {
    let command = Command::Cluster(ClusterCommand::PutMember(member(core)));
    let request = LeaderRequest::Propose(Batch::from(command));
    match leader::ask(core, request, core.options.propose_timeout).await {
        Ok(leader::LeaderAnswer::Applied(applied)) => {
            match applied.replies.first() {
                Some(Reply::Cluster(ClusterReply::Done { .. } | ClusterReply::Unchanged)) => {}
                // This build would halt at the first command that it does not support.
                Some(Reply::Cluster(ClusterReply::MemberTooOld { .. })) => {
                    let level = core.replica.read().cluster().features();
                    fail(core, &JoinError::TooOld { level });
                }
                // A removed node still has this name, and the leader is about to delete its record.
                Some(Reply::Cluster(ClusterReply::NameTaken { by })) => {
                    tracing::warn!(by, "a removed member still has this node's name; trying again");
                    tokio::time::sleep(NAME_PAUSE).await;
                    return false;
                }
                reply => {
                    tracing::error!(?reply, "the cluster rejected this node's announcement");
                }
            }
            true
        }
        other => {
            tracing::debug!(?other, "announcing again");
            false
        }
    }
}

fn member(core: &Core) -> Member {
    let identity = core.identity.lock();
    let announcement = core.announcement.lock();
    Member {
        id: core.me,
        name: identity.node_name.as_str().into(),
        disk_id: u128::from_be_bytes(identity.instance),
        incarnation: identity.incarnation,
        cluster_addr: core.advertised.lock().as_str().into(),
        api_addr: announcement.api_addr.as_str().into(),
        mqtt_addrs: announcement.mqtt_addrs.iter().map(|addr| addr.as_str().into()).collect(),
        version: announcement.version.as_str().into(),
        features: announcement.features,
    }
}
