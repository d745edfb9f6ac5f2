//! The connections of one producer: to each leader that it writes to, and to any broker for
//! lookups.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use spanmq_link_protocol::config::ServerAddress;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::sink::kafka::{Dispatch, Producer, Reply, Request};
use tokio::task::{Id, JoinSet};

use super::connection::{Connection, Dialer, Stages};
use crate::client::{Failed, Stage};
use crate::sink::IDLE_MAX;

/// Bounds of the time after which a broker without a response no longer holds up the others.
const GRACE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));
/// Maximum number of advertised brokers that a lookup tries after the bootstrap servers.
const FALLBACKS_MAX: usize = 8;
/// Maximum number of brokers that are remembered as asked.
const ASKED_MAX: usize = 64;

pub(super) struct Brokers {
    dialer: Dialer,
    idle: HashMap<ServerAddress, Connection>,
    /// The Produce requests in flight. They go on between two offers, and end with the sender.
    flights: JoinSet<(Option<Connection>, Reply)>,
    /// The broker of each task in `flights`.
    flying: HashMap<Id, i32>,
    /// Three times the duration of the last lookup, within [`GRACE`].
    grace: Duration,
    /// The brokers that have answered lookups, the most recent last.
    asked: Vec<ServerAddress>,
    /// Whether something has failed since the last lookup, whose answer may have been outdated.
    pub(super) has_failed: bool,
}

impl Brokers {
    pub(super) fn new(dialer: Dialer) -> Self {
        let (idle, flights, flying) = Default::default();
        Self { dialer, idle, flights, flying, grace: GRACE.0, asked: Vec::new(), has_failed: false }
    }

    /// The brokers for a lookup: those with a connection, the bootstrap servers, and then others.
    /// After a failure, those that were asked least recently come first.
    fn candidates(&self, producer: &Producer) -> Vec<ServerAddress> {
        let mut open = Vec::from_iter(self.idle.values());
        open.sort_by_key(|connection| Reverse(connection.answered_at));
        let servers = &self.dialer.login.link.server;
        let bootstrap = servers.round(None, rand::random()).map(|(_, address)| address);
        let others = producer.addresses().filter(|it| !servers.addresses().contains(it));
        let open = open.into_iter().map(|connection| &connection.address);
        let mut all =
            Vec::from_iter(open.chain(bootstrap).chain(others.take(FALLBACKS_MAX)).cloned());
        if self.has_failed {
            all.sort_by_key(|address| self.asked.iter().position(|it| it == address));
        }
        all
    }

    /// Closes the connections that were not used for [`IDLE_MAX`]. Returns when the next one is due.
    pub(super) fn close_idle(&mut self) -> Option<Instant> {
        self.idle.retain(|_, connection| connection.answered_at.elapsed() < IDLE_MAX);
        self.idle.values().map(|connection| connection.answered_at + IDLE_MAX).min()
    }

    /// Sends a request that any broker can answer. Asks one more broker after each failure and each
    /// grace period. Returns the first response, and the stages of its connection.
    ///
    /// # Errors
    /// No broker responds, or one refuses the login. Returns the failure that got furthest.
    pub(super) async fn ask_any(
        &mut self,
        producer: &Producer,
        request: &Request,
    ) -> Result<(Vec<u8>, Stages), Failed> {
        let (dialer, mut candidates) = (&self.dialer, self.candidates(producer).into_iter());
        let ask = async |address, kept| {
            let mut connection = dialer.connect(address, kept).await?;
            let began = Instant::now();
            match connection.ask(request, dialer.timeout).await {
                Ok(response) => Ok((connection, response, began.elapsed())),
                Err(reason) => Err(connection.failed(began, reason)),
            }
        };
        let reason = ReasonWord::KafkaUnavailable.into();
        let mut furthest = Failed { done: Vec::new(), stage: Stage::Dns, took_ms: 0, reason };
        let mut asking = FuturesUnordered::new();
        loop {
            if let Some(address) = candidates.next() {
                let kept = self.idle.remove(&address);
                asking.push(ask(address, kept));
            }
            match tokio::time::timeout(self.grace, asking.next()).await {
                Ok(Some(Ok((connection, response, took)))) => {
                    let stages = connection.stages.clone();
                    self.grace = (took * 3).clamp(GRACE.0, GRACE.1);
                    self.has_failed = false;
                    self.asked.retain(|it| *it != connection.address);
                    self.asked.drain(..self.asked.len().saturating_sub(ASKED_MAX));
                    self.asked.push(connection.address.clone());
                    self.idle.retain(|address, _| producer.addresses().any(|it| it == address));
                    self.idle.insert(connection.address.clone(), connection);
                    return Ok((response, stages));
                }
                Ok(Some(Err(failed))) if is_about_login(&failed.reason) => return Err(failed),
                Ok(Some(Err(failed))) if failed.done.len() >= furthest.done.len() => {
                    furthest = failed;
                }
                Ok(None) => return Err(furthest),
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
    }

    /// Sends Produce requests in parallel, and passes each reply to `answered`. Waits for a broker
    /// that was silent before only for the grace period.
    pub(super) async fn produce(
        &mut self,
        dispatches: Vec<Dispatch>,
        mut answered: impl FnMut(i32, Reply),
    ) {
        let (mut awaited, mut hoped_for) = (HashSet::new(), HashSet::new());
        for dispatch in dispatches {
            hoped_for.insert(dispatch.broker);
            awaited.extend((!dispatch.was_silent).then_some(dispatch.broker));
            let (broker, kept) = (dispatch.broker, self.idle.remove(&dispatch.address));
            let task = self.flights.spawn_local(fly(self.dialer.clone(), kept, dispatch));
            self.flying.insert(task.id(), broker);
        }
        let deadline = tokio::time::Instant::now() + self.grace;
        while !hoped_for.is_empty() {
            let next = self.flights.join_next_with_id();
            let ended = match awaited.is_empty() {
                true => tokio::time::timeout_at(deadline, next).await.ok().flatten(),
                false => next.await,
            };
            let Some((broker, reply)) = ended.and_then(|ended| self.land(ended)) else { return };
            awaited.remove(&broker);
            hoped_for.remove(&broker);
            answered(broker, reply);
        }
    }

    /// Returns a reply that came after [`Self::produce`] had stopped waiting for it.
    pub(super) fn late_reply(&mut self) -> Option<(i32, Reply)> {
        self.flights.try_join_next_with_id().and_then(|ended| self.land(ended))
    }

    fn land(&mut self, ended: Ended) -> Option<(i32, Reply)> {
        let (task, (connection, reply)) = ended.unwrap_or_else(|error| {
            let reason = Reason::with_detail(ReasonWord::KafkaUnavailable, &error.to_string());
            (error.id(), (None, Reply::Lost(reason)))
        });
        self.idle.extend(connection.map(|it| (it.address.clone(), it)));
        // Make the next lookup log in again, which shows whether the whole link is locked out.
        if matches!(&reply, Reply::Unsent(reason) if is_about_login(reason)) {
            self.idle.clear();
        }
        Some((self.flying.remove(&task)?, reply))
    }
}

type Ended = Result<(Id, (Option<Connection>, Reply)), tokio::task::JoinError>;

async fn fly(
    dialer: Dialer,
    kept: Option<Connection>,
    Dispatch { address, request, timeout, .. }: Dispatch,
) -> (Option<Connection>, Reply) {
    let mut connection = match dialer.connect(address.clone(), kept).await {
        Ok(connection) => connection,
        Err(Failed { stage: Stage::Login, reason, .. }) => return (None, Reply::Unsent(reason)),
        Err(Failed { stage, reason, .. }) => {
            // The address is the one that Kafka advertises, so advice about `server` would mislead.
            let word = if stage == Stage::Tls { reason.word } else { ReasonWord::KafkaUnavailable };
            let detail = reason.detail.unwrap_or_default();
            let detail =
                format!("leader {address}: {}", detail.trim_start_matches(&format!("{address}: ")));
            return (None, Reply::Unsent(Reason::with_detail(word, &detail)));
        }
    };
    match connection.ask(&request, timeout).await {
        Ok(response) => (Some(connection), Reply::Response(response)),
        Err(reason) => (None, Reply::Lost(reason)),
    }
}

/// Whether every broker would fail in the same way.
fn is_about_login(reason: &Reason) -> bool {
    use ReasonWord as W;
    matches!(reason.word, W::SaslRefused | W::SecretUnreadable | W::LocalTlsFiles)
}
