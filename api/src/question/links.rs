//! Reports the state and metrics of links on this node, and collects them from all nodes.

use serde::{Deserialize, Serialize};
use spanmq_api_model::{LinkEvent, RegionStatus};
use spanmq_link_protocol::config::{LinkConfig, ParseContext, Reveal, parse_stored};
use spanmq_link_protocol::forward::ConnectionState;
use spanmq_link_protocol::reason::{AdviceContext, Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;
use spanmq_link_protocol::status::{
    Dialect, ForwardingMetrics, InboundMetrics, LatencyMetrics, LinkMetrics, NodeLinkState,
    NodeMetrics, NodeReport, PoolState, ReasonReport, ReplicationMetrics, RouterMetrics, roll_up,
};
use spanmq_linking::{BufferStats, LatencyView, LinkEntry, Linking, Speaker, StatusView};

use super::{Question, Reply, ask_all, ask_some};
use crate::ports::Node;
use crate::time::rfc3339;

/// One member's answer about the state of a link.
#[derive(Serialize, Deserialize)]
struct Reported {
    #[serde(flatten)]
    report: NodeReport,
    region_status: Option<RegionStatus>,
}

/// The state of a link in the whole cluster.
#[derive(Default)]
pub(crate) struct LinkStates {
    pub(crate) nodes: Vec<NodeLinkState>,
    /// Only the link's runner reports this.
    pub(crate) region: Option<RegionStatus>,
}

/// The state of each of `links` on every member, in the order of `links`.
pub(crate) async fn link_states(node: &dyn Node, links: &[String]) -> Vec<LinkStates> {
    let replies = ask_all(node, &Question::LinkStates(links.to_vec())).await;
    let of_link = |position: usize| {
        let mut region = None;
        let state = |(name, reply): &(String, Option<Reply>)| {
            let report = match reply {
                Some(Reply::LinkStates(reports)) => reports.get(position).map(|report| {
                    let report = report.as_deref().and_then(|text| serde_json::from_str(text).ok());
                    report.map_or_else(starting, |Reported { report, region_status }| {
                        region = region.take().or(region_status);
                        report
                    })
                }),
                _ => None,
            };
            NodeLinkState { node: name.clone(), report }
        };
        LinkStates { nodes: replies.iter().map(state).collect(), region }
    };
    (0..links.len()).map(of_link).collect()
}

/// The state and metrics of each link on this node, as the JSON objects of R-5 and R-7 (O-2).
#[must_use]
pub fn link_values(node: &dyn Node, with_metrics: bool) -> Vec<LinkValues> {
    let linking = node.linking();
    let links: Vec<String> =
        node.get(|state| state.links().list().map(|l| l.name.to_string()).collect());
    let values = links.into_iter().filter_map(|link| {
        let report = Some(report(node, &linking, &link)?);
        let state = NodeLinkState { node: node.name().to_string(), report };
        let row = roll_up(vec![state], Dialect::Emqx).node_status.pop()?;
        let status = serde_json::to_string(&row).ok()?;
        let metrics = with_metrics.then(|| metrics(node, &linking, &link)).flatten();
        let metrics = metrics.and_then(|metrics| serde_json::to_string(&metrics).ok());
        Some(LinkValues { link, status, metrics })
    });
    values.collect()
}

/// The values that `$SYS` publishes about one link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkValues {
    /// Name of the link.
    pub link: String,
    /// The link's state on this node, as JSON.
    pub status: String,
    /// The link's metrics on this node, as JSON, if requested.
    pub metrics: Option<String>,
}

/// The link status to report if this node has the link's configuration but has not started the link
/// yet.
fn starting() -> NodeReport {
    NodeReport {
        pool: PoolState::Connecting,
        replication: Phase::Connecting,
        enabled: true,
        reason: None,
        since: None,
        session: None,
        retained_sync: None,
        warnings: Vec::new(),
    }
}

/// The metrics of a link on every member. A member that does not respond has all zeros and
/// the reason "unreachable".
pub(crate) async fn link_metrics(node: &dyn Node, link: &str) -> Vec<NodeMetrics> {
    let replies = ask_all(node, &Question::LinkMetrics(link.to_owned())).await;
    let row = |(node, reply)| {
        let (metrics, reason) = match reply {
            Some(Reply::LinkMetrics(Some(text))) => (serde_json::from_str(&text).ok(), None),
            Some(_) => (None, None),
            None => (None, Some(ReasonReport::unreachable())),
        };
        NodeMetrics { node, metrics: metrics.unwrap_or_default(), reason }
    };
    replies.into_iter().map(row).collect()
}

pub(super) fn local_states(node: &dyn Node, links: &[String]) -> Reply {
    let linking = node.linking();
    let report = |link: &String| {
        let mut report = report(node, &linking, link)?;
        report.warnings.extend(node.link_file_warning(link));
        let region_status = region_status(&linking, link);
        serde_json::to_string(&Reported { report, region_status }).ok()
    };
    Reply::LinkStates(links.iter().map(report).collect())
}

/// The runner's report on a link with `region`, which has the same JSON form as its REST type.
fn region_status(linking: &Linking, link: &str) -> Option<RegionStatus> {
    serde_json::from_value(serde_json::to_value(linking.region_status(link)?).ok()?).ok()
}

pub(super) fn local_metrics(node: &dyn Node, link: &str) -> Reply {
    let metrics = metrics(node, &node.linking(), link);
    Reply::LinkMetrics(metrics.and_then(|m| serde_json::to_string(&m).ok()))
}

/// The recent state changes of a link on this node; null if the node does not have the link.
pub(super) fn local_events(node: &dyn Node, link: &str) -> Reply {
    let found = node.linking().status(link);
    let rows = found.map(|(LinkEntry { config, .. }, status, _)| {
        let row = |event: spanmq_linking::Event| {
            let explained =
                event.reason.as_ref().map(|reason| explain(node, &config, reason, None));
            LinkEvent {
                node: node.name().to_string(),
                at: rfc3339(event.at),
                part: event.part.to_owned(),
                who: event.who,
                state: event.state.to_owned(),
                reason: explained.as_ref().map(|explained| explained.code.clone()),
                message: explained.as_ref().map(|explained| explained.message.clone()),
                advice: explained
                    .map(|explained| explained.advice)
                    .filter(|advice| !advice.is_empty()),
            }
        };
        status.events().into_iter().map(row).collect::<Vec<_>>()
    });
    Reply::rows(&rows)
}

/// The recent state changes of a link on all nodes, oldest first.
pub(crate) async fn link_events(node: &dyn Node, link: &str) -> Vec<LinkEvent> {
    let replies = ask_all(node, &Question::LinkEvents(link.to_owned())).await;
    let rows = |reply: Option<Reply>| reply?.into_rows::<Option<Vec<LinkEvent>>>()?;
    let mut all: Vec<_> =
        replies.into_iter().filter_map(|(_, reply)| rows(reply)).flatten().collect();
    all.sort_by(|a, b| a.at.cmp(&b.at));
    all
}

/// Checks the certificate files of a link on this node. The reply is the problem, or null if there
/// is none.
pub(super) fn local_files(node: &dyn Node, link: &str) -> Reply {
    let local_cluster = node.cluster_name();
    let link = serde_json::from_str(link)
        .ok()
        .and_then(|link| parse_stored(&link, ParseContext { local_cluster: &local_cluster }).ok());
    // Report no problem for a configuration that this build cannot parse: it comes from a newer
    // node, which has already checked it.
    let wrong = link.and_then(|link| Linking::check_tls(&link).err());
    Reply::rows(&wrong.map(|reason| reason.to_string()))
}

/// The first peer on which a link's certificate files are unusable, and why (C-10). Peers that are
/// down detect the problem when they restart (C-16).
pub(crate) async fn unusable_files(node: &dyn Node, link: &LinkConfig) -> Option<(String, String)> {
    let question = Question::LinkFiles(link.to_json(Reveal::Stored).to_string());
    let others = |member: &str| link.ssl.names_files() && member != &*node.name();
    let replies = ask_some(node, &question, others).await;
    replies.into_iter().find_map(|(member, reply)| {
        let wrong = reply?.into_rows::<Option<String>>()??;
        Some((member, wrong))
    })
}

/// Resets the counters of a link on this node.
pub(super) fn local_reset(node: &dyn Node, link: &str) -> Reply {
    Reply::Done(node.linking().reset(link))
}

/// Resets the counters of a link on all running nodes, and returns the nodes on which that failed.
pub(crate) async fn reset_link_metrics(node: &dyn Node, link: &str) -> Vec<String> {
    let replies = ask_all(node, &Question::ResetLinkMetrics(link.to_owned())).await;
    let running = node.cluster().members.into_iter().filter(|member| member.running);
    let running: Vec<_> = running.map(|member| member.name.to_string()).collect();
    let failed = replies.into_iter().filter(|(name, reply)| {
        // Stopped nodes do not count as failures, and neither do nodes that reply that they do not
        // have the link.
        running.contains(name) && !matches!(reply, Some(Reply::Done(_)))
    });
    failed.map(|(name, _)| name).collect()
}

/// Ends a link's pauses after failures, on all nodes that can be reached.
pub(crate) async fn retry_link(node: &dyn Node, link: &str) {
    ask_all(node, &Question::RetryLink(link.to_owned())).await;
}

pub(crate) fn report(node: &dyn Node, linking: &Linking, link: &str) -> Option<NodeReport> {
    let (entry, status, _) = linking.status(link)?;
    let LinkEntry { config, paused, .. } = entry;
    if !config.enable {
        return Some(NodeReport {
            pool: PoolState::Disconnected,
            replication: Phase::Disabled,
            enabled: false,
            reason: Some(explain(node, &config, &ReasonWord::Disabled.into(), None)),
            since: None,
            session: None,
            retained_sync: None,
            warnings: Vec::new(),
        });
    }
    let view = status.view();
    let actors = view.replication.values().map(|(health, _)| health).chain(&view.fault);
    // If any actor that announces routes to the remote is not online, report that actor's state, so
    // that healthy actors do not hide its failure.
    let replication = actors.clone().find(|of| of.state != Phase::Online).or(actors.clone().next());
    let pool = PoolState::of(view.connections.values().map(|(health, ..)| health.state));
    let phase = replication.map_or(Phase::Connecting, |health| health.state);
    let failing = view.connections.values().map(|(health, ..)| health);
    let failing = failing.filter(|s| s.state != ConnectionState::Connected);
    let paused = paused.then(|| Reason::new(ReasonWord::Paused));
    let refused = replication.filter(|_| phase != Phase::Online);
    let causes = refused.map(|health| &health.reason).into_iter();
    let causes = causes.chain(failing.clone().map(|health| &health.reason)).flatten();
    // Prefer any reason over `Starting`, so that a connection that is still starting does not hide
    // the failure of another one.
    let specific = causes.clone().find(|reason| reason.word != ReasonWord::Starting);
    let reason = view
        .trouble
        .clone()
        .or_else(|| specific.or(causes.clone().next()).cloned())
        .or(paused)
        .or(view.backlog.stalled.clone());
    // For a failing link, report `since` as the start of the outage, not as the last retry. For a
    // healthy link, report when it came up.
    let down = failing.map(|s| s.down_since).chain(refused.map(|s| s.down_since)).min();
    let since = down.or_else(|| replication.map(|s| s.since));
    Some(NodeReport {
        pool,
        replication: phase,
        enabled: true,
        reason: reason.map(|reason| explain(node, &config, &reason, None)),
        since: since.map(rfc3339),
        session: linking.session(link),
        retained_sync: linking.retained_sync(link),
        warnings: linking
            .warnings(link)
            .iter()
            .map(|warning| explain(node, &config, &warning.reason, warning.speaker.as_ref()))
            .collect(),
    })
}

fn explain(
    node: &dyn Node,
    config: &LinkConfig,
    reason: &Reason,
    speaker: Option<&Speaker>,
) -> ReasonReport {
    let context = AdviceContext {
        local_cluster: &node.cluster_name(),
        remote_cluster: &config.name,
        clientid: &config.clientid,
        username: config.username.as_deref(),
        server: &config.server.masked(),
        holder: speaker.map(|speaker| &speaker.principal),
        holder_prefix: speaker.map(|speaker| &*speaker.prefix),
    };
    let report = ReasonReport::of(reason, &context);
    let advice = node.get(|state| crate::addresses::fill_in(state, &report.advice));
    ReasonReport { advice, ..report }
}

pub(crate) fn metrics(node: &dyn Node, linking: &Linking, link: &str) -> Option<LinkMetrics> {
    let (_, status, buffer) = linking.status(link)?;
    let routes = node.get(|state| state.remotes().peer(link).map_or(0, |peer| peer.routes()));
    let view = status.view();
    let count =
        |counter: &std::sync::atomic::AtomicU64| counter.load(std::sync::atomic::Ordering::Relaxed);
    let (inbound, (classes, volume)) = (&status.inbound, linking.budget(link));
    Some(LinkMetrics {
        router: RouterMetrics { routes },
        forwarding: forwarding(&view, &status.latency_view(), &buffer),
        replication: replication(&view),
        inbound: InboundMetrics {
            received: count(&inbound.received),
            delivered: count(&inbound.delivered),
            filtered: count(&inbound.filtered),
            rejected: count(&inbound.rejected),
            duplicates: count(&inbound.duplicates),
            looped: count(&inbound.looped),
            retained_synced: count(&inbound.retained_synced),
            read_pauses: count(&inbound.read_pauses),
            bytes: count(&inbound.bytes),
        },
        line: status.line_metrics(),
        buffer: buffer.gauges(spanmq_clock::expiry_clock_ms()),
        classes,
        volume,
    })
}

fn forwarding(view: &StatusView, latency: &LatencyView, buffer: &BufferStats) -> ForwardingMetrics {
    // These totals cover all connections since the start or the last reset, including closed ones
    //
    let total = view.forwarded;
    let inflight: u64 = view.connections.values().map(|(_, _, inflight)| *inflight as u64).sum();
    let [rate, rate_last5m, rate_max] = view.rates;
    let quantiles = |[p50, p95, p99]: [u64; 3], count| LatencyMetrics { p50, p95, p99, count };
    let dropped = [
        buffer.dropped_expired,
        buffer.dropped_queue_full,
        buffer.dropped_replaced,
        buffer.dropped_other,
    ];
    ForwardingMetrics {
        matched: view.matched,
        success: total.success,
        unwanted: view.answers.unwanted,
        failed: total.failed,
        dropped: dropped.iter().sum(),
        retried: total.retried,
        queuing: buffer.messages.saturating_sub(inflight),
        inflight: inflight + view.departing as u64,
        rate,
        rate_last5m,
        rate_max,
        dropped_expired: buffer.dropped_expired,
        dropped_queue_full: buffer.dropped_queue_full,
        dropped_other: buffer.dropped_other,
        dropped_replaced: buffer.dropped_replaced,
        late_reply: total.late_reply,
        bytes: total.bytes,
        failed_reasons: view
            .failed_reasons
            .iter()
            .map(|(word, n)| ((*word).to_owned(), *n))
            .collect(),
        latency_us: quantiles(latency.quantiles_us, latency.count),
        latency_recent_us: quantiles(latency.recent.quantiles_us, latency.recent.count),
    }
}

fn replication(view: &StatusView) -> ReplicationMetrics {
    let mut total = ReplicationMetrics::default();
    for (_, counters) in view.replication.values() {
        total.sent_adds += counters.sent_adds;
        total.sent_deletes += counters.sent_deletes;
        total.batches += counters.batches;
        total.bootstraps += counters.bootstraps;
        total.last_bootstrap_ms = total.last_bootstrap_ms.max(counters.last_bootstrap_ms);
        total.pending += counters.pending;
    }
    total
}
