//! Adds the sessions of a backup as offline sessions (decision 91).
//!
//! A session is first added to the directory, and then built from its entry there. So a restore that
//! fails in between can be repeated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;
use spanmq_session::{SessionExpiry, SubscriptionOptions};
use spanmq_state::command::{SessionCommand, Subscription as StoredSubscription};
use spanmq_state::{Command, portions};
use spanmq_topic::{Subscription, check_limits};

use super::BrokerHandle;
use crate::clock::expiry_clock_ms;
use crate::ports::{HomeId, KnownSession, Placement, from_stored, stored_form};
use crate::worker::home::Home;
use crate::worker::{Worker, ask};

/// How long the sessions of one call wait for this node to open another home, and how often they check.
const HOME_WAIT_MAX: Duration = Duration::from_millis(3_500);
const HOME_POLL: Duration = Duration::from_millis(20);
/// How long they wait for the journal and the routes.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// What a backup holds of a persistent session.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SavedSession {
    /// The client ID.
    pub client_id: Arc<str>,
    /// The principal that owns the session (A6).
    pub owner: Arc<str>,
    /// The session expiry interval, which starts again at the restore.
    pub expiry_s: u32,
    /// The filters with their options.
    pub subscriptions: Vec<(Subscription, SubscriptionOptions)>,
    /// Whether the owner's user is still to be restored. It may be a superuser, so the access rules
    /// cannot judge the subscriptions yet.
    pub precedes_user: bool,
}

impl SavedSession {
    /// What a backup holds of a directory entry. `None` if the session queues no messages.
    #[must_use]
    pub fn of(client_id: &Arc<str>, entry: &spanmq_state::Session) -> Option<Self> {
        let routed = entry.subscriptions().iter().filter(|it| !it.is_suspended());
        let subscriptions = Vec::from_iter(routed.filter_map(from_stored));
        (entry.persistent && entry.expiry_s > 0 && !subscriptions.is_empty()).then(|| Self {
            client_id: client_id.clone(),
            owner: entry.principal.clone(),
            expiry_s: entry.expiry_s,
            subscriptions,
            precedes_user: false,
        })
    }
}

/// What has become of a [`SavedSession`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreOutcome {
    /// The session is stored, and all nodes route to it.
    Restored,
    /// The client ID has a session, which stays as it is.
    Exists,
    /// This node's settings allow no persistent session, or none of its subscriptions.
    NotAllowed,
    /// This node's memory is above its high-water mark.
    LowMemory,
    /// This node has no home for the session, or could not store it. Try again.
    Unavailable,
}

/// Whether these are the subscriptions of a restored session whose client has repeated none of them.
#[must_use]
pub fn is_restored(subscriptions: &[StoredSubscription]) -> bool {
    let is_restored = |it| from_stored(it).is_some_and(|(_, options)| options.is_restored());
    !subscriptions.is_empty() && subscriptions.iter().all(is_restored)
}

/// The sessions for one home, with their positions in the request. They are sorted by client ID, so that
/// concurrent restores take their locks in the same order.
type Portion<'a> = BTreeMap<&'a Arc<str>, (usize, &'a SavedSession)>;

impl BrokerHandle {
    /// Adds sessions to this node's homes, and returns the outcome of each.
    pub async fn restore_sessions(&self, sessions: &[SavedSession]) -> Vec<RestoreOutcome> {
        let mut outcomes = vec![RestoreOutcome::Unavailable; sessions.len()];
        let (mut homes, until) =
            (BTreeMap::<HomeId, Portion<'_>>::new(), Instant::now() + HOME_WAIT_MAX);
        for (at, saved) in sessions.iter().enumerate() {
            let Some(home) = self.place_restored(&saved.client_id, until).await else { continue };
            if let Some((twin, _)) =
                homes.entry(home).or_default().insert(&saved.client_id, (at, saved))
            {
                outcomes[twin] = RestoreOutcome::Exists;
            }
        }
        for home in self.served() {
            let Some(portion) = homes.remove(&home.ports.id) else { continue };
            for (at, outcome) in restore_in(&home, portion).await.unwrap_or_default() {
                outcomes[at] = outcome;
            }
        }
        outcomes
    }

    /// The home of this node that has the client's session, or takes a new one.
    async fn place_restored(&self, client_id: &str, until: Instant) -> Option<HomeId> {
        if let Some(home) = self.home_of(client_id) {
            return Some(home.ports.id);
        }
        loop {
            match self.shared().ports.peers.place(client_id, true, true) {
                Placement::Local(home) => return Some(home),
                Placement::Wait(_) if Instant::now() < until => tokio::time::sleep(HOME_POLL).await,
                _ => return None,
            }
        }
    }
}

/// Returns the outcomes by position, or `None` if the home could not confirm its sessions.
async fn restore_in(home: &Home, portion: Portion<'_>) -> Option<Vec<(usize, RestoreOutcome)>> {
    let mut locks = Vec::new();
    for client_id in portion.keys() {
        locks.push(home.clients.claim(Arc::clone(client_id)).await);
    }
    let (mut outcomes, mut commands, mut proposed) = (Vec::new(), Vec::new(), Vec::new());
    let is_memory_high = home.shared.config.connections.memory_is_high.is_high();
    for (at, saved) in portion.into_values() {
        match command(home, saved) {
            _ if home.clients.place(&saved.client_id).is_some() => {
                outcomes.push((at, RestoreOutcome::Exists))
            }
            None => outcomes.push((at, RestoreOutcome::NotAllowed)),
            Some(_) if is_memory_high => outcomes.push((at, RestoreOutcome::LowMemory)),
            Some(command) => {
                commands.push(Command::Session(command));
                proposed.push((at, saved));
            }
        }
    }
    for commands in portions(commands) {
        home.fence.propose(&*home.shared.ports.propose, commands).await.ok()?;
    }
    let mut shares = vec![Vec::new(); home.shared.workers.len()];
    for (at, saved) in proposed {
        let known = home.ports.directory.session_here(&saved.client_id);
        let outcome = match known.filter(|it| is_restored(&it.subscriptions)) {
            Some(known) => {
                let worker = rand::random_range(0..shares.len());
                shares[worker].push((known, !saved.precedes_user));
                RestoreOutcome::Restored
            }
            None if home.shared.ports.propose.has_session(&saved.client_id) => {
                RestoreOutcome::Exists
            }
            None => RestoreOutcome::Unavailable,
        };
        outcomes.push((at, outcome));
    }
    let confirmations = insert(home, shares).await?;
    drop(locks);
    let confirmed = tokio::time::timeout(CONFIRM_TIMEOUT, join_all(confirmations)).await.ok()?;
    (confirmed.into_iter().all(|it| it) && !home.fence.is_raised()).then_some(outcomes)
}

/// Gives each worker its share of the sessions, each with whether to check it against the access rules.
async fn insert(
    home: &Home,
    shares: Vec<Vec<(KnownSession, bool)>>,
) -> Option<Vec<impl Future<Output = bool> + Send + use<>>> {
    let (key, mut confirmations) = (home.key, Vec::new());
    for (mailbox, share) in home.shared.workers.iter().zip(shares) {
        let insert = move |worker: &mut Worker| {
            worker.cx.begin();
            let partition =
                worker.homes.get_mut(key).filter(|it| !it.cx.shared.fence.is_raised())?;
            for (known, checks_rules) in share {
                partition.insert_restored(&mut worker.cx, known, checks_rules);
            }
            Some(partition.when_restored())
        };
        confirmations.push(ask(mailbox, insert).await??);
    }
    Some(confirmations)
}

/// The command that adds as much of a session as this node's settings allow. `None` if that is nothing.
fn command(home: &Home, saved: &SavedSession) -> Option<SessionCommand> {
    let (rules, limits) = (&home.shared.config.rules, home.limits());
    let expiry = SessionExpiry::from_v5(Some(saved.expiry_s), limits.session_expiry_max_s);
    let allowed = saved.subscriptions.iter().filter(|(filter, _)| {
        rules.check_filter(filter).is_ok()
            && check_limits(filter.filter(), &limits.topics()).is_ok()
    });
    let stored = allowed.take(limits.filters_per_session_max as usize).map(|(filter, options)| {
        let qos = options.qos.min(rules.qos_max);
        stored_form(filter, SubscriptionOptions { qos, ..*options }.restored())
    });
    let subscriptions = Vec::from_iter(stored);
    (expiry.is_persistent() && !subscriptions.is_empty()).then(|| SessionCommand::Restore {
        client_id: saved.client_id.clone(),
        node: home.ports.id,
        principal: saved.owner.clone(),
        expiry_s: expiry.interval(),
        at_ms: expiry_clock_ms(),
        subscriptions,
    })
}
