//! Handles CONNECT: authenticates the client, authorizes it and obtains its session (MQTT 5.0
//! §3.1.4).

use std::sync::Arc;
use std::time::Duration;

use ntex_io::{Io, Sealed};
use spanmq_reason_code::ReasonCode;
use spanmq_session::{ConnectTerms, SessionExpiry, Will};
use spanmq_state::Epoch;
use spanmq_state::command::Subscription;
use tokio::time::timeout;

use super::abandoned::is_abandoned;
use super::fetch::{Fetched, obtain};
use super::former_events::former_events;
use super::login::identify;
use super::low_memory;
use super::placement::{Found, RETRY_PAUSE, find_home};
use super::refusal::Refusal;
use super::will::admit_will;
use crate::codec::{ConnAck, Connect, Encoder};
use crate::net::listener::Permit;
use crate::net::transport::Opened;
use crate::ports::{Client, LinkOffer, Pipe, UNCLAIMED};
use crate::worker::barrier::Barrier;
use crate::worker::clients::Claim;
use crate::worker::close_reason::Close;
use crate::worker::dating::Date;
use crate::worker::directory::{Claimed, abandon, claim_session, withdraw};
use crate::worker::link_meter::VOLUME_USED_UP;
use crate::worker::mail::SlotKey;
use crate::worker::output::Output;
use crate::worker::shared::{HeldWill, Shared};
use crate::worker::slot::ConnStart;
use crate::worker::throttle::read_rest;
use crate::worker::{Attach, Worker, WorkerCell, ask, lane_of};

/// Timeout for authentication, finding the client's home and claiming its session.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Lower bound of the keep-alive timeout (L5).
const SILENCE_FLOOR: Duration = Duration::from_secs(2);

/// The node that serves an accepted client: this one or a peer.
pub(crate) enum Destination {
    Here(Box<Admitted>),
    /// The connection is relayed to the node that has the client's session.
    Elsewhere(Box<dyn Pipe>),
}

/// An accepted client whose session can be attached without any further `await`.
pub(crate) struct Admitted {
    /// The worker of the session's home.
    pub(crate) worker: WorkerCell,
    attach: AttachParts,
    /// A lock on the client ID, which blocks other connections with it until the session is
    /// attached.
    _claim: Claim,
}

struct AttachParts {
    client: Arc<Client>,
    terms: ConnectTerms,
    will: Option<Will>,
    /// The date of the will, if the client gave up before its CONNACK.
    will_date: Option<Date>,
    epoch: Epoch,
    fetched: Fetched,
    subscriptions: Vec<Subscription>,
    connack: ConnAck,
    encoder: Encoder,
    is_bridge: bool,
    clean_start: bool,
    /// Whether a subscriber or a link wants the `connected` event.
    is_event_wanted: bool,
    keep_alive_s: u16,
    silence_max: Duration,
}

impl Admitted {
    /// Attaches the connection to its session. Returns the stream, slot key and connection number.
    pub(crate) fn attach(self, opened: Opened) -> (Io<Sealed>, SlotKey, u64) {
        let (cell, shared) = (&self.worker, &self.worker.borrow().shared.clone());
        let Opened { io, socket, plain, mut permit, listener, via, .. } = opened;
        permit.iter_mut().for_each(Permit::authenticated);
        let (parts, is_relayed, number) = (self.attach, via.is_some(), shared.next_connection());
        let (client, lane) = (parts.client.clone(), lane_of(&parts.client.client_id));
        let is_dismissed = listener.is_dismissed();
        let conn = ConnStart {
            number,
            lane,
            output: Output::new(io.get_ref(), plain),
            socket,
            encoder: parts.encoder,
            is_bridge: parts.is_bridge,
            listener,
            via,
            publisher: client.publisher(),
            mountpoint: client.mountpoint().into(),
            keep_alive_s: parts.keep_alive_s,
            silence_max: parts.silence_max,
            permit,
        };
        let mut worker = cell.borrow_mut();
        worker.begin();
        // Keep the IDs of the messages that the session got in a recent move, to skip duplicates.
        let seen = worker.take_seen(&parts.client.client_id);
        // There must be no `await` between detaching the session and reattaching it.
        let (session, moved) = match parts.fetched {
            Fetched::Nothing => (None, None),
            Fetched::Moved(mut arrival) => {
                (arrival.export.take(), arrival.take().map(|key| (key, arrival.take_seen())))
            }
            Fetched::Here => {
                (worker.give_up(&client.client_id, parts.connack.session_present), None)
            }
        };
        let came_from_elsewhere = moved.is_some();
        let key = worker.attach(Attach {
            client: parts.client,
            terms: parts.terms,
            will: parts.will,
            epoch: parts.epoch,
            session,
            subscriptions: parts.subscriptions,
            conn,
            connack: parts.connack,
            moved,
        });
        worker.after_attach(key, parts.clean_start, parts.is_event_wanted);
        if let Some(slot) = worker.slots.get_mut(key) {
            (slot.seen, slot.will_date) = (seen.or(slot.seen.take()), parts.will_date);
        }
        yield_to_claim(&mut worker, &client.client_id, parts.epoch);
        drop(worker);
        close_if_missed(cell, client, is_relayed, is_dismissed, key, number);
        if came_from_elsewhere {
            Barrier::settle(cell, shared, key);
        }
        (io, key, number)
    }
}

/// Ends a session that skipped its claim, if another home of this node has claimed the client ID
/// since.
fn yield_to_claim(worker: &mut Worker, client_id: &Arc<str>, epoch: Epoch) {
    if epoch == UNCLAIMED && worker.shared.ports.propose.has_session(client_id) {
        worker.give_up(client_id, false);
    }
}

fn is_banned(shared: &Shared, client: &Client) -> bool {
    shared.ports.authenticate.is_banned(client)
}

/// Closes a connection that a shutdown, drain, reload or ban has missed because it was not attached
/// yet. Does so right after its CONNACK, which waits for the pending journal write.
fn close_if_missed(
    cell: &WorkerCell,
    client: Arc<Client>,
    is_relayed: bool,
    is_dismissed: bool,
    key: SlotKey,
    number: u64,
) {
    let shared = cell.borrow().shared.clone();
    if shared.forced_close(is_relayed).is_none() && !is_dismissed && !is_banned(&shared, &client) {
        return;
    }
    let cell = cell.clone();
    let stored = cell.borrow_mut().store.when_stored();
    tokio::task::spawn_local(async move {
        // Continue even if the store has stopped; no CONNACK is sent in that case.
        let _ = stored.await;
        let forced = shared.forced_close(false).or(is_dismissed.then(Close::listener_changed));
        if let Some(close) = is_banned(&shared, &client).then(Close::banned).or(forced) {
            let mut worker = cell.borrow_mut();
            worker.begin();
            worker.close_if(key, number, close);
        }
    });
}

/// Accepts or refuses a CONNECT. `known` is the client's identity if it is already authenticated,
/// for example by the node that relays the connection here.
///
/// # Errors
/// The CONNACK reason code, and an explanation for the log. `SERVER_MOVED` means that this broker
/// instance is stopping or does not have the session.
pub(crate) async fn admit(
    worker: &WorkerCell,
    shared: &Arc<Shared>,
    opened: &Opened,
    connect: Connect,
    known: Option<Arc<Client>>,
) -> Result<Destination, Refusal> {
    check_accepting_clients(shared, opened)?;
    if connect.has_auth_method {
        return Err(ReasonCode::BAD_AUTHENTICATION_METHOD.into());
    }
    let has_retained_will = connect.will.as_ref().is_some_and(|will| will.retain);
    let arrived = has_retained_will.then(|| worker.borrow_mut().date_of_connect());
    let is_cancellable = opened.via.is_none() || connect.will.is_none();
    let admitting = admit_inner(worker, shared, opened, connect, known);
    let mut destination = tokio::select! {
        biased;
        admitted = timeout(ADMIT_TIMEOUT, admitting) => {
            admitted.unwrap_or(Err(ReasonCode::SERVER_BUSY.into()))
        }
        // Refuse at once on shutdown. Waiting would delay both the shutdown and the client's
        // reconnect to another node. In a home, `enter` first withdraws the will.
        () = shared.stopped(), if is_cancellable => Err(ReasonCode::SERVER_MOVED.into()),
    }?;
    // A client that has given up this attempt may have been back for a while, under another ID.
    if let Destination::Here(admitted) = &mut destination {
        let abandoned = arrived.filter(|_| is_abandoned(&opened.io));
        admitted.attach.will_date = abandoned.map(|it| Date::backdated(it.ms));
    }
    Ok(destination)
}

fn check_accepting_clients(shared: &Shared, opened: &Opened) -> Result<(), ReasonCode> {
    match shared.forced_close(opened.via.is_some()) {
        None if opened.listener.is_dismissed() => Err(ReasonCode::SERVER_UNAVAILABLE),
        None => Ok(()),
        Some(_) if shared.is_stopping() => Err(ReasonCode::SERVER_MOVED),
        Some(_) => Err(ReasonCode::USE_ANOTHER_SERVER),
    }
}

async fn admit_inner(
    worker: &WorkerCell,
    shared: &Arc<Shared>,
    opened: &Opened,
    connect: Connect,
    known: Option<Arc<Client>>,
) -> Result<Destination, Refusal> {
    shared.config.rules.check_client_id(&connect.client_id)?;
    let assigned = connect.client_id.is_empty().then(|| assign_client_id(known.as_deref()));
    let client_id: Arc<str> = assigned.as_deref().unwrap_or(&connect.client_id).into();
    let client = match known {
        Some(known) if opened.via.is_some() => {
            return enter(worker, opened, &connect, &known, &assigned).await;
        }
        Some(known) => known,
        None => identify(shared, opened, &connect, client_id).await?,
    };
    low_memory::check_at_front(shared, &client)?;
    if shared.ports.link_in.meter(&client).is_some_and(|it| it.is_used_up()) {
        let refusal = Refusal::new(ReasonCode::QUOTA_EXCEEDED, VOLUME_USED_UP);
        return Err(Refusal { reason_string: Some(VOLUME_USED_UP), ..refusal });
    }
    let is_persistent = terms(&connect, shared).expiry.is_persistent();
    loop {
        let worker = match find_home(worker, opened, &client, &connect, is_persistent).await? {
            Found::Remote(pipe) => return Ok(Destination::Elsewhere(pipe)),
            Found::Local(worker) => worker,
        };
        let home = worker.borrow().shared.clone();
        let entered = tokio::select! {
            biased;
            entered = enter(&worker, opened, &connect, &client, &assigned) => entered,
            () = home.stopped(), if connect.will.is_none() => Err(ReasonCode::SERVER_MOVED.into()),
        };
        match entered {
            Err(Refusal { code: ReasonCode::SERVER_MOVED, .. }) => {
                tokio::time::sleep(RETRY_PAUSE).await
            }
            entered => return entered,
        }
    }
}

/// Obtains the session of an authenticated client in the home of `worker`.
async fn enter(
    worker: &WorkerCell,
    opened: &Opened,
    connect: &Connect,
    client: &Arc<Client>,
    assigned: &Option<String>,
) -> Result<Destination, Refusal> {
    let (shared, client_id) = (&worker.borrow().shared.clone(), &client.client_id);
    let will = admit_will(shared, client, connect.will.as_ref()).await?;
    let max_age_s = client.grant.as_ref().and_then(|grant| grant.max_age_s());
    let terms = ConnectTerms { max_age_s, ..terms(connect, shared) };
    let claim = shared.clients.claim(client_id.clone()).await;
    // Check again for a shutdown or drain, which may have begun while waiting for the client ID.
    check_accepting_clients(shared, opened)?;
    if is_abandoned(&opened.io) && is_connected(shared, client_id).await {
        return Err(ReasonCode::SERVER_UNAVAILABLE.into());
    }
    low_memory::check_at_home(shared, client).await?;
    let (claimed, mut held) = claim_here(worker, shared, client, connect, (&terms, &will)).await?;
    let epoch = claimed.epoch;
    let obtaining = async {
        read_rest(shared, client_id, epoch).await;
        let obtained = obtain(worker, shared, client, claimed, claim).await?;
        former_wills(worker, shared, client, obtained.1.epoch).await;
        Ok::<_, Refusal>((obtained, former_events(worker, shared, client, epoch).await))
    };
    let ((fetched, claimed, claim), is_event_wanted) = tokio::select! {
        biased;
        () = shared.stopped() => {
            withdraw(shared, client_id, epoch, terms.expiry).await;
            return Err(ReasonCode::SERVER_MOVED.into());
        }
        obtained = obtaining => obtained?,
    };
    held.iter_mut().for_each(HeldWill::settle);
    let keep_alive_s = granted_keep_alive(connect, opened);
    let connack = connack(connect, &terms, shared, opened, assigned.clone(), keep_alive_s)
        .with_session(claimed.session_present);
    let attach = AttachParts {
        client: client.clone(),
        terms,
        will,
        will_date: None,
        epoch: claimed.epoch,
        fetched,
        subscriptions: if claimed.session_present { claimed.subscriptions } else { Vec::new() },
        connack,
        encoder: Encoder::of(connect),
        is_bridge: connect.is_bridge,
        clean_start: connect.clean_start,
        is_event_wanted,
        keep_alive_s,
        silence_max: silence_max(
            keep_alive_s,
            shared.config.rules.keep_alive_factor,
            opened.listener.config.idle_timeout,
        ),
    };
    Ok(Destination::Here(Box::new(Admitted { worker: worker.clone(), attach, _claim: claim })))
}

/// Claims the session for this home. The held will keeps the home from moving while the directory may
/// have a will without a connection.
async fn claim_here<'a>(
    worker: &WorkerCell,
    shared: &'a Shared,
    client: &Client,
    connect: &Connect,
    (terms, will): (&ConnectTerms, &Option<Will>),
) -> Result<(Claimed, Option<HeldWill<'a>>), ReasonCode> {
    let mut held = will.as_ref().map(|_| shared.wills.hold(client.client_id.clone()));
    let claimed = claim_session(worker, shared, client, connect, terms, will.as_ref()).await;
    if claimed.as_ref().is_err_and(|code| *code != ReasonCode::SERVER_UNAVAILABLE) {
        held.iter_mut().for_each(HeldWill::settle);
    }
    let claimed = claimed?;
    if claimed.session_present
        && claimed.previous.is_some_and(|it| it.node != shared.ports.identity.node)
    {
        abandon(shared, &client.client_id, claimed.epoch).await;
        return Err(ReasonCode::SERVER_UNAVAILABLE);
    }
    Ok((claimed, held))
}

/// Ensures that the wills of a client's earlier connections are published before its new messages.
/// Does not wait for a will that is pending on this worker, because that will is sent along the
/// same path as the new connection's messages, ahead of them.
async fn former_wills(worker: &WorkerCell, shared: &Shared, client: &Client, epoch: Epoch) {
    if epoch != UNCLAIMED {
        let before = worker.borrow().holds_will(&client.client_id).unwrap_or(epoch);
        let left = shared.ports.peers.former_wills(client.client_id.clone(), before).await;
        worker.borrow_mut().publish_orphaned_wills(client, &left);
    }
}

impl ConnAck {
    fn with_session(mut self, present: bool) -> Self {
        self.session_present = present;
        self
    }
}

/// Whether the client is connected to this node. The caller must hold this node's lock on the
/// client ID.
async fn is_connected(shared: &Shared, client_id: &Arc<str>) -> bool {
    let Some(place) = shared.clients.place(client_id) else { return false };
    let mailbox = &shared.workers[usize::from(place.worker)];
    ask(mailbox, move |worker| worker.has_connection(place.key)).await.unwrap_or(false)
}

/// Generates an unguessable client ID, or reuses the one that the relaying node assigned.
fn assign_client_id(known: Option<&Client>) -> String {
    if let Some(known) = known {
        return known.client_id.to_string();
    }
    format!("auto-{:032x}", rand::random::<u128>())
}

fn terms(connect: &Connect, shared: &Shared) -> ConnectTerms {
    let cap = shared.limits().session_expiry_max_s;
    let expiry = if connect.version.is_v5() {
        SessionExpiry::from_v5(Some(connect.session_expiry_secs), cap)
    } else {
        let stays = shared.config.rules.session_expiry_v3_s;
        SessionExpiry::from_v3(connect.clean_start, Some(cap.map_or(stays, |cap| cap.min(stays))))
    };
    ConnectTerms {
        receive_max: connect.receive_max.unwrap_or(u16::MAX),
        packet_size_max: connect.max_packet_size,
        topic_alias_max: connect.topic_alias_max,
        send_max: link_offer(connect, shared).map(|offer| offer.receive_max),
        ..ConnectTerms::plain(connect.version, expiry)
    }
}

fn link_offer(connect: &Connect, shared: &Shared) -> Option<LinkOffer> {
    let is_bridge = connect.is_bridge && connect.version.is_v5();
    shared.ports.link_in.offer(&connect.client_id, is_bridge)
}

/// The effective keep-alive: the client's value, limited by the listener's cap. If there is a cap,
/// it also replaces a keep-alive of 0.
pub(super) fn granted_keep_alive(connect: &Connect, opened: &Opened) -> u16 {
    match (connect.keep_alive, opened.listener.config.keep_alive_max_s) {
        (asked, 0) => asked,
        (0, cap) => cap,
        (asked, cap) => asked.min(cap),
    }
}

/// The keep-alive timeout: `factor` (normally 1.5) times the keep-alive [MQTT-3.1.2-22], at least 2
/// s. Without a keep-alive it is the idle timeout.
fn silence_max(keep_alive_s: u16, factor: f64, idle: Duration) -> Duration {
    match keep_alive_s {
        0 => idle,
        seconds => Duration::from_secs(seconds.into()).mul_f64(factor).max(SILENCE_FLOOR),
    }
}

fn connack(
    connect: &Connect,
    terms: &ConnectTerms,
    shared: &Shared,
    opened: &Opened,
    assigned: Option<String>,
    keep_alive_s: u16,
) -> ConnAck {
    let granted = terms.expiry.interval();
    let (rules, limits) = (&shared.config.rules, shared.limits());
    ConnAck {
        code: ReasonCode::SUCCESS,
        session_present: false,
        assigned_client_id: assigned,
        session_expiry_secs: (granted != connect.session_expiry_secs).then_some(granted),
        receive_max: terms.send_max.unwrap_or(limits.receive_max),
        max_packet_size: opened.listener.config.packet_bytes_max,
        topic_alias_max: limits.topic_aliases_max,
        server_keep_alive: (keep_alive_s != connect.keep_alive).then_some(keep_alive_s),
        response_info: rules.response_information.clone().filter(|_| connect.request_response_info),
        offers: rules.into(),
        reason: None,
        reference: None,
        offer: link_offer(connect, shared),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // [MQTT-3.1.2-22]
    #[test]
    fn keep_alive_timeout_is_factor_times_keep_alive_and_at_least_2_s() {
        let idle = Duration::from_secs(1_000);
        assert_eq!(silence_max(60, 1.5, idle), Duration::from_secs(90));
        assert_eq!(silence_max(60, 2.0, idle), Duration::from_secs(120));
        assert_eq!(silence_max(1, 1.5, idle), Duration::from_secs(2));
        assert_eq!(silence_max(0, 1.5, idle), idle);
    }
}
