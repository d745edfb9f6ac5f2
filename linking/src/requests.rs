//! Handles link requests from other nodes, and backlog reports from sites.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use spanmq_link_protocol::control::Control;
use spanmq_link_protocol::hub::SiteReport;
use spanmq_sites::login_name;

use crate::hub::{ReportedState, edits};
use crate::mqtt_link::{runner_requests, site};
use crate::nodes::{self, Kind, json};
use crate::order::{Front, values};
use crate::{InboundClient, Linking, Pacer, stand_ins};

/// Timeout for asking another node for the reports that sites sent it about their buffers.
const ASK_LIMIT: Duration = Duration::from_secs(1);

impl Linking {
    /// Handles a request that another node has sent with [`crate::ports::Cluster::ask`].
    pub async fn answer(&self, request: Bytes) -> Bytes {
        let answer = async {
            let (kind, link, mut parts) = nodes::split(request)?;
            if kind == Kind::SiteReports {
                let names: Vec<String> = nodes::parse(&parts.next()?)?;
                return Some(json(&self.hub.reports_of(&names)));
            }
            if kind == Kind::ConfirmDemand {
                let asked: Vec<_> = nodes::parse(&parts.next()?)?;
                return Some(json(&self.hub.confirm_here(&asked)));
            }
            if kind == Kind::IsBehind {
                return Some(json(&self.common.ports.publish.is_behind(link.into()).await));
            }
            let state = self.registry.get(&link)?;
            match kind {
                Kind::RateDemand => Some(json(&*state.rate_demand.lock())),
                Kind::Backlog => Some(json(&site::Share::of(&state, &self.registry))),
                Kind::Demand => {
                    site::apply_demand(&state, &parts.next()?);
                    None
                }
                Kind::Control => Some(json(&state.control.send(parts.next()?.into()))),
                Kind::Unchecked => {
                    Some(json(&values::take_over(&self.common, &state, &parts.next()?)?))
                }
                Kind::Compare => {
                    state.doubts.lock().suspect_all();
                    Some(json(&true))
                }
                Kind::Reaches => Some(json(&stand_ins::reaches(&self.common, &state))),
                Kind::Dial => Some(json(&self.dial(&state).await?)),
                Kind::Front => {
                    let class = parts.next()?;
                    Some(json(&Front::here(&self.common, &state, str::from_utf8(&class).ok()?)))
                }
                _ => runner_requests::answer(&state, kind, parts).await,
            }
        };
        answer.await.unwrap_or_default().into()
    }

    /// Returns the pacer for a new connection that sends messages to this node. `source` is the name
    /// of its cluster link, or else its client ID.
    #[must_use]
    pub fn pacer(&self, source: &str) -> Pacer {
        Pacer::new(&self.common, source)
    }

    /// Handles a report or control message that `site` has published. Returns false, and ignores it,
    /// if the publishing client is not that site.
    pub fn site_reported(&self, client: &InboundClient, site: &str, payload: &[u8]) -> bool {
        // Only the site itself can log in with this client ID, so comparing it is sufficient.
        let client_id = &client.identity.client_id;
        if *client_id != login_name(site) {
            return false;
        }
        if let Some(Control::Trace { id, news }) = Control::parse(payload) {
            self.registry.inbox.push(client_id, id, news);
        } else if let Some(report) = nodes::parse::<SiteReport>(payload) {
            let is_first = self.hub.reported(site, client.connection, report.clone());
            self.registry.sources.reported(client_id, report.backlog.messages);
            // The caller is a worker, which must not wait for the replicated state.
            let (hub, first_of) = (self.hub.clone(), is_first.then_some(client.connection));
            self.runtime.spawn(edits::answer(
                self.common.clone(),
                hub,
                site.to_owned(),
                report,
                first_of,
            ));
        }
        true
    }

    /// Notes whether this node's disk is full, for a site's report to its hub.
    pub fn set_disk_full(&self, is_full: bool) {
        self.registry.is_disk_full.store(is_full, std::sync::atomic::Ordering::Relaxed);
    }

    /// The latest reports of the sites that are connected to their sessions on this node.
    #[must_use]
    pub fn connected_sites(&self) -> BTreeMap<String, ReportedState> {
        let mut reports = self.hub.reports();
        reports.retain(|site, _| self.hub.is_connected_here(site));
        reports
    }

    /// Returns the latest report of each of the sites `names`, gathered from all nodes that respond.
    pub async fn site_reports(&self, names: &[String]) -> BTreeMap<String, ReportedState> {
        let mut all = self.hub.reports_of(names);
        let request = nodes::request(Kind::SiteReports, "", [json(&names).as_slice()]);
        let asked = nodes::send_to_others(&self.common, request, ASK_LIMIT);
        let others: Vec<Option<BTreeMap<_, ReportedState>>> = asked.await;
        for (site, report) in others.into_iter().flatten().flatten() {
            if all.get(&site).is_none_or(|known| known.at_ms <= report.at_ms) {
                all.insert(site, report);
            }
        }
        all
    }
}
