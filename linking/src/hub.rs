//! The hub's view of its sites: their reports, the topics that the hub needs from them (its
//! demand), and which of them are disconnected.
//!
//! The node that has a site's session receives its reports and sends it the whole cluster's demand.

mod subacks;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spanmq_clock::wall_ms;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::hub::{HubDemand, SiteBacklog, SiteHealth, SiteReport};
use spanmq_link_protocol::topics::{site_demand, site_of};
use spanmq_sites::{Site, login_name};
use spanmq_state::State;
use spanmq_supervisor::Supervisor;
use spanmq_topic::Subscription;
use tokio::sync::Notify;

use crate::context::Common;
use crate::nodes;
use crate::ports::{BoxFuture, InterestEvent};
use crate::subacks::{Coverage, HOLD_MAX};

const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The pause between two updates of the topic filters that the hub requests from its sites, as a
/// multiple of an update's duration. This bounds CPU use.
const PAUSE_FACTOR: u32 = 10;
/// Interval at which the hub resends a site the topic filters that it needs, because a full session
/// queue may have dropped the earlier message.
const REPEAT_PERIOD: Duration = Duration::from_secs(600);

/// A site's last report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedState {
    /// The size and age of the messages that the site has buffered for the hub.
    pub backlog: SiteBacklog,
    /// Sites before 0.4.0 report none.
    #[serde(default)]
    pub health: Option<SiteHealth>,
    /// The last edit of its topics that the site has applied.
    #[serde(default)]
    pub edited_ms: Option<u64>,
    /// When the hub received the report, in Unix milliseconds.
    pub at_ms: u64,
}

/// The sites that have sent this node a report.
#[derive(Default)]
pub(crate) struct Hub {
    sites: Mutex<HashMap<String, Reporter>>,
    has_new_site: Notify,
    /// Set from reading the subscriptions until the sites' sessions have the resulting demand.
    is_updating: AtomicBool,
    /// The topics that on-demand sites may send. A SUBACK that overlaps them waits for the demand.
    pub(crate) coverage: Coverage,
}

struct Reporter {
    /// The ID of the site's connection. `None` once it is closed.
    connection: Option<u64>,
    last: ReportedState,
    is_on_demand: bool,
    /// The demand that was last sent on this connection, and when.
    last_sent: Option<(Requested, Instant)>,
}

/// The hub's demand for one site.
#[derive(PartialEq)]
struct Requested {
    /// The filters that the site may send, in the hub's namespace.
    offered: Vec<String>,
    wanted: Vec<String>,
}

impl Hub {
    /// Starts the tasks that serve on-demand sites.
    pub(crate) fn start(common: &Common, supervisor: &Supervisor) -> Arc<Self> {
        let hub = Arc::<Self>::default();
        let parts = (common.clone(), hub.clone());
        supervisor.spawn("demand for sites", move || parts.1.clone().send_demand(parts.0.clone()));
        let parts = (common.clone(), hub.clone());
        supervisor
            .spawn("SUBACKs for sites", move || parts.1.clone().hold_subacks(parts.0.clone()));
        hub
    }

    /// Records a report that a site has published, and returns it. A malformed report is
    /// ignored.
    pub(crate) fn reported(
        &self,
        site: &str,
        connection: u64,
        payload: &[u8],
    ) -> Option<ReportedState> {
        let SiteReport { backlog, on_demand, health, edited_ms } = nodes::parse(payload)?;
        let (mut sites, connection) = (self.sites.lock(), Some(connection));
        let last_sent =
            sites.remove(site).filter(|it| it.connection == connection).and_then(|it| it.last_sent);
        let last = ReportedState {
            backlog,
            health: health.map(SiteHealth::checked),
            edited_ms,
            at_ms: wall_ms(),
        };
        sites.insert(
            site.to_owned(),
            Reporter { connection, last: last.clone(), is_on_demand: on_demand, last_sent },
        );
        if on_demand {
            self.has_new_site.notify_one();
        }
        Some(last)
    }

    pub(crate) fn closed(&self, connection: u64) {
        let mut sites = self.sites.lock();
        if let Some(site) = sites.values_mut().find(|it| it.connection == Some(connection)) {
            (site.connection, site.last_sent) = (None, None);
        }
    }

    pub(crate) fn reports(&self) -> BTreeMap<String, ReportedState> {
        self.sites.lock().iter().map(|(name, site)| (name.clone(), site.last.clone())).collect()
    }

    pub(crate) fn is_connected_here(&self, site: &str) -> bool {
        self.sites.lock().get(site).is_some_and(|site| site.connection.is_some())
    }

    /// Forgets the sites that were revoked.
    pub(crate) fn keep_only(&self, invited: impl Fn(&str) -> bool) {
        self.sites.lock().retain(|name, site| site.connection.is_some() || invited(name));
    }

    /// Lists the connected sites that send only the topics that the hub requests. The flag is true
    /// if the site is due to be sent the requested filters even though they have not changed.
    fn on_demand(&self) -> Vec<(String, bool)> {
        let sites = self.sites.lock();
        let all = sites.iter().filter(|(_, site)| site.is_on_demand && site.connection.is_some());
        all.map(|(name, site)| (name.clone(), site.is_due())).collect()
    }

    /// Runs until the node stops. Tells the sites that send only requested topics (on-demand sites)
    /// which filters the hub needs.
    async fn send_demand(self: Arc<Self>, common: Common) {
        loop {
            self.has_new_site.notified().await;
            self.follow_demand(&common).await;
        }
    }

    /// Sends the filters that the hub needs, whenever they change, to the sites that send only
    /// requested topics. Returns once no such site is connected to this node.
    async fn follow_demand(&self, common: &Common) {
        let next = async |mut interest: Box<dyn crate::ports::InterestStream>| {
            Some((interest.next().await, interest))
        };
        let mut events = pin!(stream::unfold(common.ports.interest.follow(), next));
        let (mut local, mut seen, mut pause) = (HashSet::new(), None, Duration::ZERO);
        // Wait for the first event before computing the needed filters, because it is a snapshot of
        // all local subscriptions.
        events.next().await.into_iter().for_each(|event| apply(&mut local, event));
        loop {
            let until = tokio::time::Instant::now() + pause;
            while tokio::time::Instant::now() < until
                && let Ok(Some(event)) = tokio::time::timeout_at(until, events.next()).await
            {
                apply(&mut local, event);
                seen = None;
            }
            let (sites, version, began) = (self.on_demand(), Some(version(common)), Instant::now());
            if sites.is_empty() {
                return;
            }
            let mut queued = Vec::new();
            if std::mem::replace(&mut seen, version) != version || sites.iter().any(|it| it.1) {
                self.is_updating.store(true, Ordering::SeqCst);
                let (state, local) = (common.ports.cluster.get(State::clone), local.clone());
                let links = common.registry.all();
                let links: Vec<_> = links.iter().map(|it| it.entry.read().config.clone()).collect();
                let compute = move || wanted(&state, &demand(&state, &local, &links), sites);
                let wanted = tokio::task::spawn_blocking(compute).await.unwrap_or_default();
                queued = self.publish_demand(common, wanted);
            }
            pause = PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR);
            let _ = tokio::time::timeout(HOLD_MAX, join_all(queued)).await;
            self.is_updating.store(false, Ordering::SeqCst);
        }
    }

    /// Sends each site its demand, if that has changed or is due. Each future completes once a
    /// site's session has the message.
    fn publish_demand(&self, common: &Common, all: Vec<(String, Requested)>) -> Vec<BoxFuture<()>> {
        let (mut sites, mut queued) = (self.sites.lock(), Vec::new());
        for (name, demand) in all {
            let Some(site) = sites.get_mut(&name) else { continue };
            if site.is_due() || site.last_sent.as_ref().is_some_and(|(sent, _)| *sent != demand) {
                let payload = nodes::json(&demand.wanted).into();
                queued.push(common.ports.publish.answer(site_demand(&name), Bytes::new(), payload));
                site.last_sent = Some((demand, Instant::now()));
            }
        }
        queued
    }
}

impl Reporter {
    fn is_due(&self) -> bool {
        self.last_sent.as_ref().is_none_or(|(_, at)| at.elapsed() >= REPEAT_PERIOD)
    }
}

fn apply(local: &mut HashSet<Subscription>, event: InterestEvent) {
    match event {
        InterestEvent::Snapshot(all) => *local = all.into_iter().collect(),
        InterestEvent::Changes(changes) => {
            for (subscription, is_wanted) in changes {
                if is_wanted {
                    local.insert(subscription)
                } else {
                    local.remove(&subscription)
                };
            }
        }
    }
}

/// A fingerprint of everything that determines which filters the hub needs from its sites: routes,
/// sessions, remote routes and this node's links.
fn version(common: &Common) -> [u64; 4] {
    let [_, routes, sessions, _, remotes, ..] = common.ports.cluster.get(|it| it.digest().areas);
    let links = common.registry.all().iter().map(|it| it.applied.load(Ordering::Acquire)).sum();
    [routes, sessions, remotes, links]
}

/// Computes the filters needed by the clients of all nodes and by the hub's own links. `local`
/// holds the subscriptions of this node's clean sessions.
fn demand(state: &State, local: &HashSet<Subscription>, links: &[Arc<LinkConfig>]) -> HubDemand {
    let mut demand = HubDemand::default();
    for (client_id, session) in state.sessions().page(None, usize::MAX) {
        let stored = session.subscriptions().iter();
        for subscription in stored.filter_map(|it| Subscription::parse(&it.filter).ok()) {
            demand.add(subscription.filter(), site_of(client_id));
        }
    }
    // Skip a single-node route whose filter a session above has already added. The route may be a
    // site's own subscription, which must not make the hub request that topic from the same site,
    // and routes do not name their subscribers.
    for (filter, route) in state.routes().iter() {
        if !demand.contains(filter) || route.nodes().len() > 1 || !route.groups().is_empty() {
            demand.add(filter, None);
        }
    }
    local.iter().for_each(|subscription| demand.add(subscription.filter(), None));
    for link in links.iter().filter(|link| link.enable) {
        let sent = link.send().map(|send| link.prefixes.here(send)).unwrap_or_default();
        let learnt = state.remotes().peer(&link.name).into_iter().flat_map(|peer| peer.filters());
        let learnt = learnt.filter_map(|filter| link.prefixes.to_local_filter(filter));
        sent.into_iter().chain(learnt).for_each(|filter| demand.add(&filter, None));
    }
    demand
}

fn wanted(
    state: &State,
    demand: &HubDemand,
    sites: Vec<(String, bool)>,
) -> Vec<(String, Requested)> {
    let of_site = |(name, _): (String, bool)| {
        let offered = Site::find(state, &name)?.terms.sent_at_hub();
        let wanted = demand.of_site(&name, &offered);
        Some((name, Requested { offered, wanted }))
    };
    sites.into_iter().filter_map(of_site).collect()
}

/// The sites that have accepted their invitation but are not connected, each with its disconnect
/// time if known.
pub(crate) fn disconnected(state: &State) -> impl Iterator<Item = (&str, Option<u64>)> {
    Site::names(state).filter_map(|name| {
        let left_ms = state.sessions().get(&login_name(name)).map(|it| it.detached_at_ms);
        let is_away = left_ms != Some(None) && Site::find(state, name)?.accepted_ms.is_some();
        is_away.then(|| (name, left_ms.flatten()))
    })
}
