//! The hub's view of its sites: their reports, the topics that the hub needs from them (its
//! demand), and which of them are disconnected.
//!
//! The node that has a site's session receives its reports and sends it the whole cluster's demand.

mod demand;
pub(crate) mod edits;
mod subacks;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spanmq_clock::wall_ms;
use spanmq_link_protocol::config::SiteDirection;
use spanmq_link_protocol::hub::{SiteBacklog, SiteHealth, SiteReport, Unapproved};
use spanmq_sites::{Site, login_name};
use spanmq_state::State;
use spanmq_supervisor::Supervisor;
use tokio::sync::Notify;

use crate::context::Common;
use crate::subacks::Coverage;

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
    pub health: SiteHealth,
    /// The last edit of its topics that the site has applied.
    pub edited_ms: Option<u64>,
    /// The edit that awaits the approval of the site's operator.
    pub unapproved: Option<Unapproved>,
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
    /// Starts the tasks that serve on-demand sites, and renew logins.
    pub(crate) fn start(common: &Common, supervisor: &Supervisor) -> Arc<Self> {
        let hub = Arc::<Self>::default();
        let parts = (common.clone(), hub.clone());
        supervisor.spawn("demand for sites", move || parts.1.clone().send_demand(parts.0.clone()));
        let parts = (common.clone(), hub.clone());
        supervisor
            .spawn("SUBACKs for sites", move || parts.1.clone().hold_subacks(parts.0.clone()));
        let parts = (common.clone(), hub.clone());
        supervisor.spawn("renewals", move || {
            let (common, hub) = parts.clone();
            crate::renewals::send(common, move |site| hub.connection_of(site))
        });
        hub
    }

    /// Records a report that a site has published. Returns whether it is the first on its connection.
    pub(crate) fn reported(&self, site: &str, connection: u64, report: SiteReport) -> bool {
        let SiteReport { backlog, on_demand, health, edited_ms, mut unapproved, .. } = report;
        unapproved.iter_mut().for_each(|it| it.directions.truncate(SiteDirection::ALL.len()));
        let (mut sites, connection) = (self.sites.lock(), Some(connection));
        let known = sites.remove(site).filter(|it| it.connection == connection);
        let (is_first, last_sent) = (known.is_none(), known.and_then(|it| it.last_sent));
        let (health, at_ms) = (health.checked(), wall_ms());
        let last = ReportedState { backlog, health, edited_ms, unapproved, at_ms };
        sites.insert(
            site.to_owned(),
            Reporter { connection, last, is_on_demand: on_demand, last_sent },
        );
        if on_demand {
            self.has_new_site.notify_one();
        }
        is_first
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

    /// The reports of those of `names` that have sent one.
    pub(crate) fn reports_of(&self, names: &[String]) -> BTreeMap<String, ReportedState> {
        let sites = self.sites.lock();
        names
            .iter()
            .filter_map(|name| Some((name.clone(), sites.get(name)?.last.clone())))
            .collect()
    }

    pub(crate) fn is_connected_here(&self, site: &str) -> bool {
        self.connection_of(site).is_some()
    }

    pub(crate) fn connection_of(&self, site: &str) -> Option<u64> {
        self.sites.lock().get(site)?.connection
    }

    /// Forgets the sites that were revoked.
    pub(crate) fn keep_only(&self, invited: impl Fn(&str) -> bool) {
        self.sites.lock().retain(|name, site| site.connection.is_some() || invited(name));
    }
}

impl Reporter {
    fn wants_demand(&self) -> bool {
        self.is_on_demand && self.connection.is_some()
    }

    fn is_due(&self) -> bool {
        self.last_sent.as_ref().is_none_or(|(_, at)| at.elapsed() >= REPEAT_PERIOD)
    }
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
