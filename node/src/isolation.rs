//! Watches a node that has no lease. Collects the evidence for [`IsolationWatch`], tells the broker
//! whether it may use its last routes, disconnects the clients, and reports the case (decision 93).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_api::ports::LocalAlarm;
use spanmq_config::{Config, MinorityMode};
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::{Evidence, Isolation, IsolationWatch, RaftNode, Status, Surroundings};
use spanmq_state::{AlarmKind, NodeId};
use spanmq_supervisor::Supervisor;
use tokio::task::JoinSet;

use crate::query_kind::QueryKind;

const PERIOD: Duration = Duration::from_millis(250);
const ANSWER_LIMIT: Duration = Duration::from_millis(500);
/// How long a refused connection counts as evidence, and how long a verdict holds. Members are dialled
/// every second. Together they last one lease, for which a new leader makes subscriptions wait.
const VALID_FOR: Duration = Duration::from_millis(1_500);
/// A shorter time without a lease, as during an election, is not reported.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// The answer to [`QueryKind::OtherLeader`] of a member that has none.
const LEADERLESS: &[u8] = b"false";

/// The latest verdict, for the broker and the API.
#[derive(Default)]
pub(crate) struct Verdict {
    /// Until when no majority can be running without this node.
    ruled_out_until: Mutex<Option<Instant>>,
    /// The reported case, and when its alarm began.
    reported: Mutex<Option<(Report, u64)>>,
}

#[derive(Clone, PartialEq)]
struct Report {
    kind: AlarmKind,
    message: String,
    disconnects: bool,
}

impl Verdict {
    /// Whether a majority may be running without this node. A verdict expires, so a node that wakes
    /// from a pause does not act on what it knew before.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.ruled_out_until.lock().is_none_or(|until| Instant::now() >= until)
    }

    /// The alarm, which the cluster cannot store.
    pub(crate) fn alarm(&self) -> Option<LocalAlarm> {
        let (Report { kind, message, .. }, since_ms) = self.reported.lock().clone()?;
        Some(LocalAlarm { name: kind.name(), message, since_ms })
    }

    /// Fails while the node disconnects its clients.
    pub(crate) fn ready(&self) -> Result<(), String> {
        match &*self.reported.lock() {
            Some((report, _)) if report.disconnects => Err(report.message.clone()),
            _ => Ok(()),
        }
    }

    fn report(&self, report: Option<Report>) {
        let mut reported = self.reported.lock();
        let before = reported.take();
        match (&before, &report) {
            (Some((old, _)), Some(new)) if old == new => {}
            (_, Some(new)) => tracing::warn!(alarm = new.kind.name(), "{}", new.message),
            (Some((old, _)), None) => tracing::info!(alarm = old.kind.name(), "alarm cleared"),
            (None, None) => {}
        }
        *reported = report.map(|new| {
            let same = before.filter(|(old, _)| old.kind == new.kind);
            (new, same.map_or_else(spanmq_clock::wall_ms, |(_, since_ms)| since_ms))
        });
    }
}

/// Tells other members whether this one works with another leader than them.
pub(crate) fn serve(raft: &RaftNode) {
    let node = raft.clone();
    raft.peers().on_query(QueryKind::OtherLeader, move |asker, _| {
        let Status { leader, node_id, lease_held, .. } = node.status();
        // A leader that is cut off still names itself.
        let has_other = leader.is_some_and(|it| it != asker && (it != node_id || lease_held));
        std::future::ready(Ok(Bytes::from_static(if has_other { b"true" } else { LEADERLESS })))
    });
}

/// Starts the task that keeps `verdict` up to date.
pub(crate) fn watch(
    verdict: &Arc<Verdict>,
    (raft, broker): (&RaftNode, &BrokerHandle),
    config: &Config,
    supervisor: &Supervisor,
) {
    let (verdict, raft, broker) = (verdict.clone(), raft.clone(), broker.clone());
    let cluster = &config.cluster;
    let (lost_after, disconnect) = (cluster.lost_after, cluster.disconnect_when_isolated);
    let minority = cluster.minority;
    supervisor.spawn("isolation", move || {
        let watch = IsolationWatch::new(lost_after, disconnect);
        monitor(verdict.clone(), raft.clone(), broker.clone(), watch, minority)
    });
}

async fn monitor(
    verdict: Arc<Verdict>,
    raft: RaftNode,
    broker: BrokerHandle,
    mut watch: IsolationWatch,
    minority: MinorityMode,
) {
    loop {
        tokio::time::sleep(PERIOD).await;
        let began = Instant::now();
        // A node that is aside has given up its lease and its clients, and has its own alarm.
        let is_exempt = || raft.lease_held() || broker.is_aside();
        let found = if is_exempt() { None } else { Some(survey(&raft).await) };
        let Some((status, others)) = found.filter(|_| !is_exempt()) else {
            watch.reset();
            *verdict.ruled_out_until.lock() = None;
            verdict.report(None);
            continue;
        };
        let is_voter = status.members.iter().any(|it| it.id == status.node_id && it.voter);
        let surroundings = Surroundings { is_voter, others: &others, is_changing: status.changing };
        let isolation = watch.judge(began, surroundings);
        *verdict.ruled_out_until.lock() = (!isolation.is_cut_off).then(|| began + VALID_FOR);
        verdict.report(describe(isolation, status.has_quorum(), minority));
        if isolation.disconnects
            && let clients @ 1.. = broker.disconnect_isolated().await
        {
            tracing::warn!(
                clients,
                "this node has been isolated for cluster.lost_after, and has disconnected its clients"
            );
        }
    }
}

/// Collects the evidence about all other voters.
async fn survey(raft: &RaftNode) -> (Status, Vec<Evidence>) {
    let status = raft.status();
    let others = status.members.iter().filter(|it| it.voter && it.id != status.node_id);
    let asking: JoinSet<_> = others.map(|it| evidence(raft.clone(), it.id)).collect();
    (status, asking.join_all().await)
}

async fn evidence(raft: RaftNode, voter: NodeId) -> Evidence {
    let peers = raft.peers();
    let Some(state) = peers.state(voter).map(|it| it.borrow().clone()) else {
        return Evidence::Silent;
    };
    if !state.is_up() {
        let is_stopped = state.refused_at().is_some_and(|at| at.elapsed() < VALID_FOR);
        return if is_stopped { Evidence::Stopped } else { Evidence::Silent };
    }
    match peers.query(voter, QueryKind::OtherLeader, Bytes::new(), ANSWER_LIMIT).await {
        Ok(answer) if answer == LEADERLESS => Evidence::Leaderless,
        _ => Evidence::Connected,
    }
}

/// Says which case the node is in, and what its clients get. `None` if there is nothing to report.
fn describe(isolation: Isolation, has_quorum: bool, minority: MinorityMode) -> Option<Report> {
    let Isolation { is_cut_off, disconnects, lasted } = isolation;
    let (kind, case) = match (is_cut_off, has_quorum) {
        _ if lasted < REPORT_AFTER && !disconnects => return None,
        (true, false) => (
            AlarmKind::NodeCutOff,
            "this node has no quorum, and cannot rule out that a majority runs without it",
        ),
        (true, true) => (
            AlarmKind::NodeCutOff,
            "this node reaches a majority but gets no lease, so the others may be going on without it",
        ),
        (false, false) => (
            AlarmKind::QuorumLost,
            "this node has no quorum, and too few other voters can be at work to form one without it",
        ),
        (false, true) => return None,
    };
    let service = match (minority, is_cut_off) {
        _ if disconnects => "it has disconnected its clients",
        (MinorityMode::Strict, _) | (MinorityMode::Auto, true) => {
            "it acknowledges no QoS 1 or 2 message"
        }
        (MinorityMode::Available, _) | (MinorityMode::Auto, false) => {
            "connected clients are served by the last known subscriptions"
        }
    };
    Some(Report { kind, message: format!("{case}: {service}"), disconnects })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CUT_OFF: Isolation =
        Isolation { is_cut_off: true, disconnects: false, lasted: REPORT_AFTER };

    #[test]
    fn report_names_the_case_and_what_clients_get() {
        let alone = Isolation { is_cut_off: false, ..CUT_OFF };
        let late = Isolation { disconnects: true, ..CUT_OFF };
        for (isolation, minority, kind, words) in [
            (CUT_OFF, MinorityMode::Auto, AlarmKind::NodeCutOff, "acknowledges no"),
            (CUT_OFF, MinorityMode::Available, AlarmKind::NodeCutOff, "are served"),
            (late, MinorityMode::Auto, AlarmKind::NodeCutOff, "has disconnected"),
            (alone, MinorityMode::Auto, AlarmKind::QuorumLost, "are served"),
            (alone, MinorityMode::Strict, AlarmKind::QuorumLost, "acknowledges no"),
        ] {
            let report = describe(isolation, false, minority).unwrap();
            assert!(report.kind == kind && report.message.contains(words), "{}", report.message);
        }
    }

    #[test]
    fn election_is_not_reported() {
        let short = Isolation { lasted: PERIOD, ..CUT_OFF };
        assert!(describe(short, false, MinorityMode::Auto).is_none());
    }

    #[test]
    fn expired_verdict_rules_nothing_out() {
        let verdict = Verdict::default();
        assert!(verdict.is_cut_off());
        *verdict.ruled_out_until.lock() = Some(Instant::now() + Duration::from_secs(3_600));
        assert!(!verdict.is_cut_off());
        *verdict.ruled_out_until.lock() = Some(Instant::now());
        assert!(verdict.is_cut_off());
    }
}
