//! Handles CONNECT: authenticates the client, authorizes it and obtains its session (MQTT 5.0
//! §3.1.4).

use std::sync::Arc;
use std::time::Duration;

use ntex_io::{Io, Sealed};
use spanmq_reason_code::ReasonCode;
use spanmq_session::{ConnectTerms, SessionExpiry, Will};
use spanmq_state::command::Subscription;
use spanmq_state::{Epoch, Millis};
use tokio::time::timeout;

use super::abandoned::{gone, is_abandoned};
use super::fetch::{Fetched, await_redeliveries, obtain};
use super::former_events::former_events;
use super::late::{may_skip_claim, waited};
use super::login::identify;
use super::low_memory;
use super::placement::{Found, RETRY_PAUSE, find_home};
use super::refusal::Refusal;
use super::terms::{connack, granted_keep_alive, silence_max, terms};
use super::will::admit_will;
use crate::admission::Place;
use crate::codec::{ConnAck, Connect, Encoder};
use crate::net::listener::Permit;
use crate::net::transport::Opened;
use crate::net::waiting::Waited;
use crate::ports::{Client, Pipe, UNCLAIMED};
use crate::worker::barrier::Barrier;
use crate::worker::clients::Claim;
use crate::worker::close_reason::Close;
use crate::worker::dating::Date;
use crate::worker::directory::{Claimed, claim_session, skip_claim, withdraw};
use crate::worker::handlers::meter::VOLUME_USED_UP;
use crate::worker::home::{HeldWill, Home};
use crate::worker::mail::SlotKey;
use crate::worker::output::Output;
use crate::worker::shared::{Shared, Stop};
use crate::worker::slot::ConnStart;
use crate::worker::throttle::read_rest;
use crate::worker::{Attach, Worker, WorkerCell, lane_of};

/// Timeout for authentication, finding the client's home and claiming its session.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The node that serves an accepted client: this one or a peer.
pub(crate) enum Destination {
    Here(Box<Admitted>),
    /// The connection is relayed to the node that has the client's session.
    Elsewhere(Box<dyn Pipe>),
}

/// An accepted client whose session can be attached without any further `await`.
pub(crate) struct Admitted {
    pub(crate) home: Arc<Home>,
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
    /// The date of a late connection.
    late_ms: Option<Millis>,
    /// Whether that connection leaves its client's session alone.
    is_sessionless: bool,
    has_returned: bool,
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

impl AttachParts {
    /// Splits an admitted connection into its input, and what its worker needs of it.
    fn connection(&self, opened: Opened, number: u64) -> (Io<Sealed>, ConnStart) {
        let Opened { io, socket, plain, mut permit, listener, via, .. } = opened;
        permit.iter_mut().for_each(Permit::authenticated);
        let conn = ConnStart {
            number,
            lane: lane_of(&self.client.client_id),
            output: Output::new(io.get_ref(), plain),
            socket,
            encoder: self.encoder,
            is_bridge: self.is_bridge,
            listener,
            via,
            publisher: self.client.publisher(),
            mountpoint: self.client.mountpoint().into(),
            keep_alive_s: self.keep_alive_s,
            silence_max: self.silence_max,
            permit,
        };
        (io, conn)
    }
}

impl Admitted {
    /// Attaches the connection to its session. Returns the stream, slot key and connection number.
    pub(crate) fn attach(self, cell: &WorkerCell, opened: Opened) -> (Io<Sealed>, SlotKey, u64) {
        let (home, shared) = (&self.home, &self.home.shared);
        let (is_relayed, is_dismissed) = (opened.via.is_some(), opened.listener.is_dismissed());
        let (parts, number) = (self.attach, shared.next_connection());
        let (client, (io, conn)) = (parts.client.clone(), parts.connection(opened, number));
        let mut worker = cell.borrow_mut();
        worker.cx.begin();
        // Keep the IDs of the messages that the session got in a recent move, to skip duplicates.
        let former = worker.homes.get(home.key).and_then(|it| it.key_of(&client.client_id));
        let former = former.filter(|_| !parts.is_sessionless);
        let seen = former.and_then(|key| worker.homes.slot_mut(key)?.seen.take());
        // There must be no `await` between detaching the session and reattaching it.
        let (session, moved) =
            parts.fetched.take(&mut worker, former, parts.connack.session_present);
        let came_from_elsewhere = moved.is_some();
        let attach = Attach {
            client: parts.client,
            terms: parts.terms,
            will: parts.will,
            epoch: parts.epoch,
            session,
            subscriptions: parts.subscriptions,
            conn,
            connack: parts.connack,
            moved,
            late_ms: parts.late_ms,
            is_sessionless: parts.is_sessionless,
        };
        let Worker { cx, homes, .. } = &mut *worker;
        let partition = homes.get_mut(home.key).expect("a stopping home admits nobody");
        let key = partition.attach(cx, attach);
        partition.after_attach(cx, key, parts.clean_start);
        if parts.is_event_wanted {
            worker.announce_connected(key, parts.clean_start);
        }
        if let Some(slot) = worker.homes.slot_mut(key) {
            (slot.seen, slot.will_date) = (seen.or(slot.seen.take()), parts.will_date);
            slot.has_returned = parts.has_returned;
        }
        if !parts.is_sessionless {
            yield_to_claim(&mut worker, (key, &client.client_id), parts.epoch);
        }
        // A removal during the login has not found this connection. None of its packets is read yet.
        worker.close_if_removed(key);
        drop(worker);
        close_if_missed((cell, home), client, is_relayed, is_dismissed, (key, number));
        if came_from_elsewhere {
            Barrier::settle(cell, key);
        }
        (io, key, number)
    }
}

/// Ends a session that skipped its claim, if another home of this node has claimed the client ID
/// since.
fn yield_to_claim(worker: &mut Worker, (key, client_id): (SlotKey, &str), epoch: Epoch) {
    if epoch == UNCLAIMED && worker.cx.shared.ports.propose.has_session(client_id) {
        worker.give_up(key, false);
    }
}

fn is_banned(shared: &Shared, client: &Client) -> bool {
    shared.ports.authenticate.is_banned(client)
}

/// Closes a connection that a shutdown, drain, reload or ban has missed because it was not attached
/// yet. Does so right after its CONNACK, which waits for the pending journal write.
fn close_if_missed(
    (cell, home): (&WorkerCell, &Arc<Home>),
    client: Arc<Client>,
    is_relayed: bool,
    is_dismissed: bool,
    (key, number): (SlotKey, u64),
) {
    if home.forced_close(is_relayed).is_none() && !is_dismissed && !is_banned(&home.shared, &client)
    {
        return;
    }
    let (cell, home) = (cell.clone(), home.clone());
    let Some(stored) =
        cell.borrow_mut().homes.get_mut(key.home).map(|it| it.cx.store.when_stored())
    else {
        return;
    };
    tokio::task::spawn_local(async move {
        // Continue even if the store has stopped; no CONNACK is sent in that case.
        let _ = stored.await;
        let forced = home.forced_close(false).or(is_dismissed.then(Close::listener_changed));
        if let Some(close) = is_banned(&home.shared, &client).then(Close::banned).or(forced) {
            let mut worker = cell.borrow_mut();
            worker.cx.begin();
            worker.close_if(key, number, close);
        }
    });
}

/// What is known about a client before its CONNECT is handled.
pub(crate) enum Known {
    Nothing,
    /// The client is authenticated.
    Client(Arc<Client>),
    /// Another node has authenticated the client, and relays it to this home.
    Relayed(Arc<Client>, Arc<Home>),
}

/// Accepts or refuses a CONNECT.
///
/// # Errors
/// The CONNACK reason code, and an explanation for the log. `SERVER_MOVED` means that the node or the
/// home is stopping, or that the home does not have the session.
pub(crate) async fn admit(
    worker: &WorkerCell,
    shared: &Arc<Shared>,
    opened: &Opened,
    connect: Connect,
    known: Known,
) -> Result<Destination, Refusal> {
    let home = if let Known::Relayed(_, home) = &known { Some(home.clone()) } else { None };
    let stop = home.as_ref().map_or(&shared.stop, |home| &home.stop);
    check_accepting_clients(shared, stop, opened)?;
    if connect.has_auth_method {
        return Err(ReasonCode::BAD_AUTHENTICATION_METHOD.into());
    }
    let has_retained_will = connect.will.as_ref().is_some_and(|will| will.retain);
    let arrived = has_retained_will.then(|| worker.borrow_mut().cx.date_of_connect());
    let is_cancellable = opened.via.is_none() || connect.will.is_none();
    let admitting = admit_inner(worker, shared, opened, connect, known);
    let mut destination = tokio::select! {
        biased;
        admitted = timeout(ADMIT_TIMEOUT, admitting) => {
            admitted.unwrap_or(Err(ReasonCode::SERVER_BUSY.into()))
        }
        // Refuse at once on shutdown. Waiting would delay both the shutdown and the client's
        // reconnect to another node. In a home, `enter` first withdraws the will.
        () = stop.begun(), if is_cancellable => Err(ReasonCode::SERVER_MOVED.into()),
    }?;
    // A client that has given up this attempt may have been back for a while, under another ID.
    if let Destination::Here(admitted) = &mut destination {
        let abandoned = arrived.filter(|_| is_abandoned(&opened.io));
        admitted.attach.will_date = abandoned.map(|it| Date::backdated(it.ms));
    }
    Ok(destination)
}

fn check_accepting_clients(shared: &Shared, stop: &Stop, opened: &Opened) -> Result<(), Refusal> {
    let unavailable = |why| Err(Refusal::new(ReasonCode::SERVER_UNAVAILABLE, why));
    match shared.forced_close(stop, opened.via.is_some()) {
        None if opened.listener.is_dismissed() => unavailable("the listener has changed"),
        None => Ok(()),
        Some(_) if stop.has_begun() => Err(ReasonCode::SERVER_MOVED.into()),
        Some(close) if close == Close::moved() => unavailable("the node has stepped aside"),
        Some(_) => Err(ReasonCode::USE_ANOTHER_SERVER.into()),
    }
}

async fn admit_inner(
    worker: &WorkerCell,
    shared: &Arc<Shared>,
    opened: &Opened,
    connect: Connect,
    known: Known,
) -> Result<Destination, Refusal> {
    shared.config.rules.check_client_id(&connect.client_id)?;
    let known_id = match &known {
        Known::Nothing => None,
        Known::Client(client) | Known::Relayed(client, _) => Some(&*client.client_id),
    };
    let assigned = connect.client_id.is_empty().then(|| assign_client_id(known_id));
    let client_id: Arc<str> = assigned.as_deref().unwrap_or(&connect.client_id).into();
    let client = match known {
        Known::Relayed(client, home) => {
            return enter((worker, &home), opened, &connect, &client, &assigned).await;
        }
        Known::Client(client) => client,
        Known::Nothing => identify(shared, opened, &connect, client_id).await?,
    };
    low_memory::check_at_node(shared, &client)?;
    if shared.ports.link_in.meter(&client).is_some_and(|it| it.is_used_up()) {
        let refusal = Refusal::new(ReasonCode::QUOTA_EXCEEDED, VOLUME_USED_UP);
        return Err(Refusal { reason_string: Some(VOLUME_USED_UP), ..refusal });
    }
    let is_persistent = terms(&connect, shared).expiry.is_persistent();
    loop {
        let home = match find_home(worker, opened, &client, &connect, is_persistent).await? {
            Found::Remote(pipe) => return Ok(Destination::Elsewhere(pipe)),
            Found::Local(home) => home,
        };
        let entered = tokio::select! {
            biased;
            entered = enter((worker, &home), opened, &connect, &client, &assigned) => entered,
            () = home.stop.begun(), if connect.will.is_none() => Err(ReasonCode::SERVER_MOVED.into()),
        };
        match entered {
            Err(Refusal { code: ReasonCode::SERVER_MOVED, .. }) => {
                tokio::time::sleep(RETRY_PAUSE).await
            }
            entered => return entered,
        }
    }
}

/// Obtains the session of an authenticated client in its home.
async fn enter(
    (worker, home): (&WorkerCell, &Arc<Home>),
    opened: &Opened,
    connect: &Connect,
    client: &Arc<Client>,
    assigned: &Option<String>,
) -> Result<Destination, Refusal> {
    let (shared, client_id) = (&home.shared, &client.client_id);
    let mut will = admit_will(shared, &opened.io, client, connect.will.as_ref()).await?;
    let max_age_s = client.grant.as_ref().and_then(|grant| grant.max_age_s());
    let region = shared.ports.link_out.regions().rank(client_id);
    let mut terms = ConnectTerms { max_age_s, region, ..terms(connect, shared) };
    let claim = home.clients.claim(client_id.clone()).await;
    low_memory::check_at_home(home, client).await?;
    let Entry { claimed, mut held, sessionless } =
        claim_here((worker, home), opened, client, connect, (&terms, &will)).await?;
    if let Some(Waited { late: Some(late), .. }) = sessionless {
        (terms.expiry, will) = (SessionExpiry::AtClose, will.filter(|_| late.keeps_will));
    }
    let epoch = claimed.epoch;
    let obtaining = async {
        if sessionless.is_some() {
            return Ok(((Fetched::Nothing, claimed, claim), false));
        }
        obtain_session((worker, home), client, claimed, claim).await
    };
    let ((fetched, claimed, claim), is_event_wanted) = tokio::select! {
        biased;
        () = home.stop.begun() => {
            withdraw(home, client_id, epoch, terms.expiry).await;
            return Err(ReasonCode::SERVER_MOVED.into());
        }
        obtained = obtaining => obtained?,
    };
    held.iter_mut().for_each(HeldWill::settle);
    let keep_alive_s = granted_keep_alive(connect, opened);
    let connack = connack(connect, &terms, shared, opened, assigned.clone(), keep_alive_s)
        .with_session(claimed.session_present);
    // Ask again, because the hang may have come during the claim.
    let waited = sessionless.or_else(|| waited((worker, shared), opened, client, connect));
    let attach = AttachParts {
        client: client.clone(),
        terms,
        will,
        will_date: None,
        late_ms: waited.and_then(|it| it.late.and(Some(it.since_ms))),
        is_sessionless: sessionless.is_some(),
        has_returned: claimed.previous.is_some(),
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
    Ok(Destination::Here(Box::new(Admitted { home: home.clone(), attach, _claim: claim })))
}

/// Gets the claimed session, after the wills and events of the client's former connections. Also returns
/// whether the `connected` event is wanted.
async fn obtain_session(
    (worker, home): (&WorkerCell, &Arc<Home>),
    client: &Arc<Client>,
    claimed: Claimed,
    claim: Claim,
) -> Result<((Fetched, Claimed, Claim), bool), Refusal> {
    let (client_id, epoch) = (&client.client_id, claimed.epoch);
    read_rest(home, client_id, epoch).await;
    let obtained = obtain(worker, home, client, claimed, claim).await?;
    former_wills(worker, home, client, obtained.1.epoch).await;
    let is_event_wanted = former_events(worker, home, client, epoch).await;
    if matches!(obtained.0, Fetched::Here) && obtained.1.session_present {
        await_redeliveries(worker, home, client_id).await;
    }
    Ok((obtained, is_event_wanted))
}

/// The result of [`claim_here`].
struct Entry<'a> {
    claimed: Claimed,
    /// Keeps the home from moving while the directory may have a will without a connection.
    held: Option<HeldWill<'a>>,
    /// Set for a late connection that has made no claim.
    sessionless: Option<Waited>,
}

/// Claims the session for this home, unless a late connection must leave it alone.
async fn claim_here<'a>(
    (worker, home): (&WorkerCell, &'a Home),
    opened: &Opened,
    client: &Client,
    connect: &Connect,
    (terms, will): (&ConnectTerms, &Option<Will>),
) -> Result<Entry<'a>, Refusal> {
    let skipped = skip_claim(home, &client.client_id, terms, will.as_ref());
    let place = if skipped.is_none() { await_place(home, opened).await } else { None };
    // Check again for a shutdown or drain, which may have begun while waiting.
    check_accepting_clients(&home.shared, &home.stop, opened)?;
    if is_abandoned(&opened.io) {
        return Err(ReasonCode::SERVER_UNAVAILABLE.into());
    }
    let waited = waited((worker, &home.shared), opened, client, connect);
    if may_skip_claim(home, client, (connect, terms), waited).await? {
        place.into_iter().for_each(|it| it.end(true));
        return Ok(Entry { claimed: Claimed::NOTHING, held: None, sessionless: waited });
    }
    if let Some(claimed) = skipped {
        return Ok(Entry { claimed, held: None, sessionless: None });
    }
    let mut held = will.as_ref().map(|_| home.wills.hold(client.client_id.clone()));
    let connect = (connect, waited.map(|it| it.stamp));
    let claimed = claim_session(worker, home, client, connect, terms, will.as_ref()).await;
    place.into_iter().for_each(|it| it.end(claimed.is_ok()));
    if claimed.as_ref().is_err_and(|code| *code != ReasonCode::SERVER_UNAVAILABLE) {
        held.iter_mut().for_each(HeldWill::settle);
    }
    Ok(Entry { claimed: claimed?, held, sessionless: None })
}

/// Waits for a place among the claims in progress. `None` if the client gives up or the home stops.
async fn await_place(home: &Home, opened: &Opened) -> Option<Place> {
    let admission = &home.shared.admission;
    let entering = async {
        tokio::select! {
            biased;
            place = admission.enter(true) => Some(place),
            () = gone(&opened.io) => match is_abandoned(&opened.io) {
                true => None,
                false => Some(admission.enter(false).await),
            },
        }
    };
    tokio::select! {
        biased;
        place = entering => place,
        () = home.stop.begun() => None,
    }
}

/// Ensures that the wills of a client's earlier connections are published before its new messages.
/// Does not wait for a will that is pending on this worker, because that will is sent along the
/// same path as the new connection's messages, ahead of them.
async fn former_wills(worker: &WorkerCell, home: &Home, client: &Client, epoch: Epoch) {
    if epoch != UNCLAIMED {
        let held =
            worker.borrow().homes.get(home.key).and_then(|it| it.holds_will(&client.client_id));
        let left = home.ports.former.wills(client.client_id.clone(), held.unwrap_or(epoch)).await;
        worker.borrow_mut().publish_orphaned_wills(home.key, client, &left);
    }
}

impl ConnAck {
    fn with_session(mut self, present: bool) -> Self {
        self.session_present = present;
        self
    }
}

/// Generates an unguessable client ID, or reuses the one that the relaying node assigned.
fn assign_client_id(known: Option<&str>) -> String {
    known.map_or_else(|| format!("auto-{:032x}", rand::random::<u128>()), str::to_owned)
}
