//! Claims sessions in the replicated session directory, and keeps it in sync with live connections.

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::codec::encode_message;
use spanmq_session::{ConnectTerms, MessageId, SessionExpiry, Will};
use spanmq_state::command::{
    Holder, RegionCommand, SessionCommand, SessionReply, Subscription, Will as StoredWill,
    WillAction,
};
use spanmq_state::region::Arrival;
use spanmq_state::{Command, Epoch, Millis, Opaque, Reply};

use super::handlers::directory;
use super::home::Home;
use super::{Close, Presence, WorkerCell, ask};
use crate::clock::expiry_clock_ms;
use crate::codec::Connect;
use crate::ports::{Client, ProposeError, Regions, UNCLAIMED};

const LARGE_WILL_BYTES: usize = 1_024;

/// The directory's reply to a successful session claim.
pub(crate) struct Claimed {
    pub(crate) epoch: Epoch,
    pub(crate) previous: Option<Holder>,
    pub(crate) session_present: bool,
    pub(crate) subscriptions: Vec<Subscription>,
}

impl Claimed {
    /// What a connection has without a claim.
    pub(crate) const NOTHING: Self = Self {
        epoch: UNCLAIMED,
        previous: None,
        session_present: false,
        subscriptions: Vec::new(),
    };
}

/// A single-node cluster skips the claim, and its disk write, for a new non-persistent session without
/// a will, unless its client may change region. The presence sync registers such sessions when a second
/// node joins.
pub(crate) fn skip_claim(
    home: &Home,
    client_id: &str,
    terms: &ConnectTerms,
    will: Option<&Will>,
) -> Option<Claimed> {
    let propose = &home.shared.ports.propose;
    let is_alone = || {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::claim-skipped", |_| true);
        propose.is_alone()
    };
    let skips = !terms.expiry.is_persistent()
        && will.is_none()
        && home.clients.place(client_id).is_none()
        && is_alone()
        && !home.shared.ports.link_out.regions().selects(client_id)
        && !propose.has_session(client_id);
    skips.then_some(Claimed::NOTHING)
}

/// Waits until this node has applied all that its cluster has committed, as it would for a claim.
///
/// # Errors
/// The CONNACK code if there is no quorum, or this home has moved.
pub(crate) async fn catch_up(home: &Home, client_id: &Arc<str>) -> Result<(), ReasonCode> {
    if !home.shared.ports.propose.is_alone() {
        // No claim has this epoch, so the command changes nothing.
        let command = SessionCommand::Abandon { client_id: client_id.clone(), epoch: UNCLAIMED };
        let reply = propose_one(home, command).await;
        if !home.fence.is_raised() {
            session_reply(reply)?;
        }
    }
    if home.fence.is_raised() { Err(ReasonCode::SERVER_MOVED) } else { Ok(()) }
}

/// Claims the session for a home, batched with the other claims of the worker's tick. A CONNECT
/// that has waited through a hang comes with its region stamp.
///
/// # Errors
/// The CONNACK code, if another principal owns the session, the will is too large for the Raft log,
/// or there is no quorum. `SERVER_MOVED` if the session is in another home, or this home has moved.
pub(crate) async fn claim_session(
    worker: &WorkerCell,
    home: &Home,
    client: &Client,
    (connect, stamp): (&Connect, Option<Millis>),
    terms: &ConnectTerms,
    will: Option<&Will>,
) -> Result<Claimed, ReasonCode> {
    let (client_id, propose) = (&client.client_id, &home.shared.ports.propose);
    if home.clients.place(client_id).is_some() && !propose.has_session(client_id) {
        // This node has a session for the client ID that the directory lacks. Register it first, so
        // that the claim can check that the same user is connecting.
        sync_presence(home, client_id.clone(), UNCLAIMED).await;
    }
    let clean_start = connect.clean_start || has_expired(home, client_id).await;
    let arrival = if connect.clean_start { Arrival::Clean } else { Arrival::Resuming };
    let stamp = |it: &dyn Regions| stamp.unwrap_or_else(|| it.next_stamp());
    let attempt = || {
        let claim = claim(home, client, clean_start, terms.expiry, will);
        let command = stamped(home, client, claim, arrival, stamp);
        propose_claim(worker, home, command, will)
    };
    let claimed = attempt().await;
    if !matches!(claimed, Err(ReasonCode::NOT_AUTHORIZED)) {
        return claimed;
    }
    // The other user may have left through a node that has deferred the record of it.
    if propose.flush_end_of(client_id).await { attempt().await } else { claimed }
}

async fn propose_claim(
    worker: &WorkerCell,
    home: &Home,
    command: Command,
    will: Option<&Will>,
) -> Result<Claimed, ReasonCode> {
    if let Some(will) = will {
        let is_large = will.payload.len() + will.topic.len() > LARGE_WILL_BYTES;
        let _turn = if is_large { home.shared.large_wills.acquire().await.ok() } else { None };
        // Propose a claim with a will on its own, so that a will too large for the Raft log does
        // not fail a whole batch of claims.
        return claimed(propose_command(home, command).await);
    }
    if home.fence.is_raised() {
        return claimed(Err(ProposeError::Stopping));
    }
    let reply = worker.borrow_mut().cx.ask_directory(command);
    // Report a dropped reply channel as `Stopping`, because only a stopping worker drops it.
    claimed(reply.await.unwrap_or(Err(ProposeError::Stopping)))
}

/// Whether the directory still lists a session whose expiry interval has passed [MQTT-4.1.0-2]. Its
/// timer may not have fired yet, or the proposal to end it may have failed.
async fn has_expired(home: &Home, client_id: &Arc<str>) -> bool {
    let Some(known) = home.ports.directory.session_here(client_id) else { return false };
    let now_ms = crate::clock::since_start_ms(expiry_clock_ms(), known.meta.offline_since_ms);
    if known.meta.time_left(now_ms).is_none_or(|left| !left.is_zero()) {
        return false;
    }
    let Some(place) = home.clients.place(client_id) else { return true };
    // The worker decides, because the directory can list a connected client as lost.
    let is_over = move |worker: &mut super::Worker| {
        let now = spanmq_clock::Instant::now();
        worker.homes.slot(place.key).is_none_or(|slot| slot.ends_at.is_some_and(|at| at <= now))
    };
    ask(&home.shared.workers[usize::from(place.worker)], is_over).await == Some(true)
}

/// Claims the session again for a connection that is already established.
///
/// # Errors
/// As [`claim_session`].
pub(crate) async fn claim_again(home: &Home, presence: &Presence) -> Result<Claimed, ReasonCode> {
    let Presence { client, expiry, will, connected_at_ms } = presence;
    let claim = claim(home, client, false, *expiry, will.as_ref());
    let age_ms = expiry_clock_ms().saturating_sub(*connected_at_ms);
    let stamp = |_: &dyn Regions| home.shared.ports.retained.clock().now_ms.saturating_sub(age_ms);
    claimed(propose_command(home, stamped(home, client, claim, Arrival::Again, stamp)).await)
}

/// The command for a claim. That of a client that may change region also stamps its connection.
fn stamped(
    home: &Home,
    client: &Client,
    claim: SessionCommand,
    arrival: Arrival,
    stamp: impl FnOnce(&dyn Regions) -> Millis,
) -> Command {
    let regions = home.shared.ports.link_out.regions();
    match regions.selects(&client.client_id) {
        true => Command::Region(RegionCommand::Connect { claim, stamp: stamp(regions), arrival }),
        false => Command::Session(claim),
    }
}

fn claim(
    home: &Home,
    client: &Client,
    clean_start: bool,
    expiry: SessionExpiry,
    will: Option<&Will>,
) -> SessionCommand {
    SessionCommand::Claim {
        client_id: client.client_id.clone(),
        node: home.ports.id,
        clean_start,
        principal: client.principal.clone(),
        expiry_s: expiry.interval(),
        persistent: expiry.is_persistent(),
        will: will.map(|will| stored_will(will, client)),
        at_ms: expiry_clock_ms(),
    }
}

pub(super) fn claimed(reply: Result<Reply, ProposeError>) -> Result<Claimed, ReasonCode> {
    match session_reply(reply)? {
        SessionReply::Claimed { epoch, previous, session_present, subscriptions, .. } => {
            Ok(Claimed { epoch, previous, session_present, subscriptions })
        }
        SessionReply::PrincipalDiffers => Err(ReasonCode::NOT_AUTHORIZED),
        SessionReply::Stale { .. } => Err(ReasonCode::SERVER_MOVED),
        SessionReply::Done | SessionReply::Unknown => Err(ReasonCode::SERVER_UNAVAILABLE),
    }
}

pub(super) async fn propose_one(
    home: &Home,
    command: SessionCommand,
) -> Result<Reply, ProposeError> {
    propose_command(home, Command::Session(command)).await
}

async fn propose_command(home: &Home, command: Command) -> Result<Reply, ProposeError> {
    let replies = home.fence.propose(&*home.shared.ports.propose, vec![command]).await;
    replies.and_then(|mut replies| replies.pop().ok_or(ProposeError::Open))
}

fn session_reply(reply: Result<Reply, ProposeError>) -> Result<SessionReply, ReasonCode> {
    match reply {
        Ok(Reply::Session(reply)) => Ok(reply),
        Ok(other) => {
            tracing::error!(?other, "unexpected reply from the session directory");
            Err(ReasonCode::SERVER_UNAVAILABLE)
        }
        Err(ProposeError::TooLarge) => Err(ReasonCode::QUOTA_EXCEEDED),
        Err(error) => {
            tracing::debug!(%error, "the session directory is unavailable");
            Err(ReasonCode::SERVER_UNAVAILABLE)
        }
    }
}

/// Encodes the will for the directory, so that another node can publish it if this one fails.
fn stored_will(will: &Will, client: &Client) -> StoredWill {
    let publisher = client.publisher();
    let now = spanmq_clock::Instant::now();
    let id = MessageId([0; 16]);
    let from = client.client_id.clone();
    let message = will.clone().into_message(now, expiry_clock_ms(), id, from, publisher);
    let mut bytes = Vec::new();
    if let Err(error) = encode_message(&message, now, &mut bytes) {
        tracing::error!(%error, "a will could not be encoded");
    }
    StoredWill {
        topic: will.topic.as_str().into(),
        delay_s: will.delay_s,
        message: Opaque::new(bytes),
        ended_ms: None,
    }
}

/// Ends a claim whose connection was never accepted, so that its will is not published.
pub(crate) async fn withdraw(
    home: &Home,
    client_id: &Arc<str>,
    epoch: Epoch,
    expiry: SessionExpiry,
) {
    let (client_id, at_ms, expiry_s) = (client_id.clone(), expiry_clock_ms(), expiry.interval());
    let will = WillAction::Discard;
    // Ignore failure: the home's next primary then treats the client as lost.
    let _ = propose_one(home, SessionCommand::Detached { client_id, epoch, at_ms, expiry_s, will })
        .await;
}

/// Registers a live connection in the session directory, or closes it if its session is now on
/// another node. Implements `BrokerHandle::confirm_presence`. The caller must hold the lock on the
/// client ID.
pub(crate) async fn sync_presence(home: &Home, client_id: Arc<str>, epoch: Epoch) {
    let presence =
        home.ask_session(&client_id, move |worker, key| worker.homes.slot(key)?.presence(epoch));
    let Some(Some(presence)) = presence.await else { return };
    // Give up if the claim fails: the node's next periodic comparison of its connections with the
    // directory tries again.
    let Ok(claimed) = claim_again(home, &presence).await else { return };
    if claimed.previous.is_some_and(|previous| previous.node != home.ports.id) {
        home.ask_session(&client_id, move |worker, key| {
            let slot = worker.homes.slot_mut(key).filter(|it| it.is_connected_as(epoch))?;
            // Discard the will, because the cluster considered this connection lost and has already
            // handled the will.
            slot.will = None;
            Some(worker.close(key, Close::taken_over(false)))
        })
        .await;
        return;
    }
    tracing::debug!(%client_id, "registered a live connection in the directory");
    let stored = if claimed.session_present { claimed.subscriptions } else { Vec::new() };
    home.ask_session(&client_id, move |worker, key| {
        if !worker.homes.slot(key).is_some_and(|it| it.is_connected_as(epoch)) {
            return;
        }
        worker.handle(key, |cx| directory::renew(cx, claimed.epoch, &stored));
        if epoch != UNCLAIMED {
            // Announce the client as connected again, because the cluster has wrongly reported it as
            // `disconnected`.
            worker.announce_connected(key, false);
        }
    })
    .await;
}
