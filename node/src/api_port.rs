//! Implements the `Node` trait through which the REST API accesses this node.

#[cfg(feature = "testing")]
pub(crate) mod debug;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_access::{Action, ClientInfo, Decision};
use spanmq_api::ports::{
    BoxFuture, CertificateView, ClusterChangeError, ClusterView, CommitError, HashWork,
    JoinTokenView, LocalAlarm, MemberView, NoQuorum, Node, PasswordsView, ProcessView, RulesView,
};
use spanmq_api::{AuditLog, HealthChecks, History, LocalLogins};
use spanmq_auth::Access;
use spanmq_link_protocol::status::ReasonReport;
use spanmq_linking::Linking;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::{ClusterSecret, MembershipError, ProposeError, RaftNode};
use spanmq_state::{AlarmKind, Applied, Command, NodeId, State};

use crate::certificates::Certificates;
use crate::disk::Disk;
use crate::file_links::FileLinks;
use crate::query_kind::QueryKind;
use crate::running_settings::RunningSettings;
use crate::usage::UsageMeter;

/// The components of the node that REST handlers use.
pub(crate) struct ApiPort {
    pub(crate) raft: RaftNode,
    pub(crate) linking: Arc<Linking>,
    pub(crate) broker: BrokerHandle,
    pub(crate) access: Arc<Access>,
    pub(crate) audit: Arc<AuditLog>,
    pub(crate) name: Arc<str>,
    pub(crate) cluster: Arc<str>,
    pub(crate) file_links: Arc<FileLinks>,
    pub(crate) quorum_loss: QuorumLoss,
    pub(crate) isolation: Arc<crate::isolation::Verdict>,
    pub(crate) history: Arc<History>,
    pub(crate) health_checks: HealthChecks,
    pub(crate) local_logins: LocalLogins,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) backlogs: Arc<crate::backlogs::Backlogs>,
    pub(crate) disk: Disk,
    pub(crate) usage: Arc<UsageMeter>,
    pub(crate) homes: Arc<crate::homes::Homes>,
    pub(crate) settings: Arc<RunningSettings>,
}

/// How long requests keep waiting for a quorum that was just lost, such as during an election.
const ELECTION: Duration = Duration::from_secs(5);
/// How long a recorded quorum loss stays valid without being seen again. After that, the quorum may
/// have returned unnoticed.
const OBSERVATION_TTL: Duration = Duration::from_secs(10);

/// The first and the latest time at which requests found no quorum. Once the loss has lasted longer
/// than an election, requests fail immediately instead of waiting.
#[derive(Default)]
pub(crate) struct QuorumLoss(Mutex<Option<(Instant, Instant)>>);

impl QuorumLoss {
    fn observe(&self, quorum: bool, now: Instant) -> bool {
        let mut quorum_loss = self.0.lock();
        *quorum_loss = match *quorum_loss {
            _ if quorum => None,
            Some((since, seen)) if now - seen < OBSERVATION_TTL => Some((since, now)),
            _ => Some((now, now)),
        };
        quorum_loss.is_some_and(|(since, _)| now - since >= ELECTION)
    }
}

impl ApiPort {
    fn has_lost_quorum(&self) -> bool {
        self.quorum_loss.observe(self.cluster().quorum, Instant::now())
    }
}

impl Node for ApiPort {
    fn id(&self) -> NodeId {
        self.raft.id()
    }

    fn name(&self) -> Arc<str> {
        self.name.clone()
    }

    fn cluster_name(&self) -> Arc<str> {
        self.cluster.clone()
    }

    fn commit(&self) -> &str {
        crate::COMMIT
    }

    fn ready(&self) -> Result<(), String> {
        match self.broker.is_draining() {
            true => {
                Err("it is draining for maintenance: its clients are sent to other nodes"
                    .to_owned())
            }
            false if self.broker.is_aside() => {
                Err("it has stepped aside, because it is much slower than a majority: see the alarm \
                     node_slow".to_owned())
            }
            false if self.broker.is_memory_high() => Err(
                "memory is above limits.memory_high_percent: only clients with queued messages are \
                 admitted"
                    .to_owned(),
            ),
            false => self.disk.ready().and_then(|()| self.isolation.ready()),
        }
    }

    fn history(&self) -> Arc<History> {
        self.history.clone()
    }

    fn certificates(&self) -> BoxFuture<Vec<CertificateView>> {
        let all = self.certificates.clone();
        let listing = spanmq_host::spawn_blocking(move || all.list());
        Box::pin(async move { listing.await.unwrap_or_default() })
    }

    fn recent_certificates(&self) -> Vec<CertificateView> {
        self.certificates.recent()
    }

    fn link_file_warning(&self, link: &str) -> Option<ReasonReport> {
        let (stored, is_dropped) = {
            let state = self.raft.state();
            (state.links().get(link).cloned()?, state.link_files().have_disabled(link))
        };
        if is_dropped {
            Some(FileLinks::removal_warning())
        } else {
            self.file_links.warning(&stored)
        }
    }

    fn local_alarms(&self) -> Vec<LocalAlarm> {
        // These are replicated too, but a slow node may be unable to store them.
        let health = self.homes.health_alarm().map(|it| LocalAlarm {
            name: it.kind.name(),
            message: format!("{} ({})", health_message(it.kind), it.detail),
            since_ms: it.since_ms,
        });
        self.disk.alarms().into_iter().chain(health).chain(self.isolation.alarm()).collect()
    }

    fn settings(&self) -> serde_json::Value {
        self.settings.to_json()
    }

    fn warnings(&self) -> serde_json::Value {
        crate::log::recent::warnings()
    }

    fn resident_memory(&self) -> Option<u64> {
        crate::process::resident_memory()
    }

    fn hash(&self, work: HashWork) -> BoxFuture<()> {
        self.access.hash(work)
    }

    fn auth_services(&self) -> Vec<spanmq_api::ports::AuthServiceView> {
        self.access.services()
    }

    fn backlogs(&self) -> spanmq_api::ports::BacklogsView {
        self.backlogs.view()
    }

    fn passwords(&self) -> PasswordsView {
        self.access.passwords()
    }

    fn process(&self) -> ProcessView {
        crate::process::process()
    }

    fn usage(&self) -> BoxFuture<spanmq_api::NodeUsage> {
        Box::pin(self.usage.clone().measure(self.name.to_string()))
    }

    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Applied, CommitError>> {
        if self.has_lost_quorum() {
            return Box::pin(std::future::ready(Err(CommitError::NoQuorum)));
        }
        let raft = self.raft.clone();
        Box::pin(async move {
            raft.propose_at(commands).await.map_err(|error| match error {
                ProposeError::TooLarge { bytes, limit } => CommitError::TooLarge { bytes, limit },
                ProposeError::DiskFull => CommitError::DiskFull,
                ProposeError::Unknown | ProposeError::NotVisible => CommitError::Unknown,
                _ => CommitError::NoQuorum,
            })
        })
    }

    fn barrier(&self) -> BoxFuture<Result<(), NoQuorum>> {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::stale-reads", |_| Box::pin(std::future::ready(Ok::<
            (),
            NoQuorum,
        >(()))));
        if self.has_lost_quorum() {
            return Box::pin(std::future::ready(Err(NoQuorum)));
        }
        let raft = self.raft.clone();
        Box::pin(async move { raft.read_barrier().await.map(|_| ()).map_err(|_| NoQuorum) })
    }

    fn read(&self, visit: &mut dyn FnMut(&State)) {
        visit(&self.raft.state());
    }

    fn cluster(&self) -> ClusterView {
        let status = self.raft.status();
        let quorum = status.has_quorum();
        let view = |member: &spanmq_raft::MemberStatus| {
            let known = self.raft.state().cluster().member(member.id).cloned();
            let leads = status.leader == Some(member.id);
            MemberView {
                id: member.id,
                name: member.name.as_str().into(),
                running: member.reachable,
                role: match (leads, member.voter) {
                    (true, _) => "leader",
                    (false, true) => "follower",
                    (false, false) => "learner",
                },
                cluster_addr: member.addr.as_str().into(),
                api_addr: known.as_ref().map_or_else(|| "".into(), |known| known.api_addr.clone()),
                version: known.as_ref().map_or_else(|| "".into(), |known| known.version.clone()),
            }
        };
        let mut members: Vec<MemberView> = status.members.iter().map(view).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        ClusterView {
            members,
            leader: status.leader,
            term: status.term,
            applied: status.applied.unwrap_or(0),
            settled: status.settled,
            election_advice: status.election_advice,
            failures_tolerated: status.failures_left.unwrap_or(0),
            quorum,
        }
    }

    fn ask(&self, node: NodeId, question: Vec<u8>) -> BoxFuture<Option<Vec<u8>>> {
        let raft = self.raft.clone();
        Box::pin(async move {
            let limit = std::time::Duration::from_secs(5);
            let kind = QueryKind::ApiQuestion;
            let answer = raft.peers().query(node, kind, Bytes::from(question), limit).await;
            answer.ok().map(|bytes| bytes.to_vec())
        })
    }

    fn homes(&self) -> BoxFuture<spanmq_api::HomesInfo> {
        Box::pin(self.homes.clone().status())
    }

    fn plan_rebalance(&self) -> BoxFuture<(spanmq_api::BalancingInfo, Option<Command>)> {
        Box::pin(self.homes.clone().plan_rebalance())
    }

    fn dependent_homes(&self) -> usize {
        self.homes.depending()
    }

    fn has_link_copies(&self) -> bool {
        // They are in the journal of this node's first home.
        self.raft.state().cluster().home(self.raft.id()).is_some_and(|home| home.has_mirrors())
    }

    fn join_token(&self, valid_s: Option<u64>) -> Result<JoinTokenView, String> {
        let valid_for = valid_s.map(std::time::Duration::from_secs);
        let token = self.raft.join_token(valid_for).map_err(|error| error.to_string())?;
        let expires_unix_s = (token.expires_unix_s > 0).then_some(token.expires_unix_s);
        Ok(JoinTokenView { token: token.reveal(), serial: token.serial, expires_unix_s })
    }

    fn cluster_secret(&self, given: Option<&str>) -> Result<String, String> {
        let secret = given.map_or_else(|| Ok(ClusterSecret::generate()), ClusterSecret::parse);
        secret
            .map(|it| it.reveal())
            .map_err(|_| "pass the complete line that `spanmq cluster secret` printed".to_owned())
    }

    fn update_bans(&self, name: Option<String>) -> BoxFuture<()> {
        let (access, raft) = (self.access.clone(), self.raft.clone());
        let updating =
            spanmq_host::spawn_blocking(move || access.update_bans(&raft, name.as_deref()));
        Box::pin(async { drop(updating.await) })
    }

    fn active_bans(&self, now_s: u64) -> usize {
        self.access.active_bans(now_s)
    }

    fn local_logins(&self) -> &LocalLogins {
        &self.local_logins
    }

    fn health_checks(&self) -> &HealthChecks {
        &self.health_checks
    }

    fn remove_member(&self, node: NodeId) -> BoxFuture<Result<(), ClusterChangeError>> {
        let raft = self.raft.clone();
        Box::pin(async move {
            let own = node == raft.id();
            let removed = if own { raft.leave().await } else { raft.remove(node).await };
            removed.map_err(not_changed)
        })
    }

    fn transfer_leader(&self, to: Option<NodeId>) -> BoxFuture<Result<(), ClusterChangeError>> {
        if self.has_lost_quorum() {
            let refused = Err(ClusterChangeError::CommitError(CommitError::NoQuorum));
            return Box::pin(std::future::ready(refused));
        }
        let raft = self.raft.clone();
        Box::pin(async move { raft.transfer_leader(to).await.map_err(not_changed) })
    }

    fn linking(&self) -> Arc<Linking> {
        self.linking.clone()
    }

    fn broker(&self) -> BrokerHandle {
        self.broker.clone()
    }

    fn check_access(&self, client: &ClientInfo, action: Action, topic: &str) -> Decision {
        self.access.check(client, action, topic)
    }

    fn narrowing(
        &self,
        client: (&ClientInfo, Option<&spanmq_access::Grant>),
        qos: u8,
        filter: &str,
    ) -> Option<Decision> {
        self.access.narrowing(client, qos, filter)
    }

    fn access_rules(&self) -> RulesView {
        self.access.rules()
    }

    fn access_setup(&self) -> spanmq_api::ports::AccessSetup {
        self.access.setup()
    }

    fn clear_authorization_cache(&self) {
        self.access.clear_authorization_cache();
        self.broker.rights_changed();
    }

    fn enforce_rule_sets(&self) -> BoxFuture<()> {
        Box::pin(self.access.enforce_rule_sets(&self.raft))
    }

    fn import_scheme(&self) -> spanmq_access::HashScheme {
        self.access.import_scheme()
    }

    fn has_file_user(&self, user_id: &str) -> bool {
        self.access.has_file_user(user_id)
    }

    fn password_setup(&self) -> spanmq_api::ports::PasswordSetup {
        self.access.password_setup()
    }

    #[cfg(feature = "testing")]
    fn debug_state(&self) -> serde_json::Value {
        debug::state(&self.raft.status())
    }

    #[cfg(feature = "testing")]
    fn debug_snapshot(&self) -> BoxFuture<Result<(), NoQuorum>> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.snapshot().await.map_err(|_| NoQuorum) })
    }

    fn audit(&self) -> Arc<AuditLog> {
        self.audit.clone()
    }
}

/// The text of the alarm `node_slow` or `cluster_overloaded`, without what is slow.
pub(crate) const fn health_message(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::NodeSlow => {
            "this node is much slower than a majority, and has stepped aside: fix its disk, CPU limit \
             or firewall"
        }
        _ => {
            "this node is slow, and moving its work would not help: add CPU, faster disks or nodes"
        }
    }
}

fn not_changed(error: MembershipError) -> ClusterChangeError {
    match error {
        MembershipError::Refused(sentence) => ClusterChangeError::Refused(sentence),
        MembershipError::NoQuorum => ClusterChangeError::CommitError(CommitError::NoQuorum),
        MembershipError::Unknown | MembershipError::Stopping => {
            ClusterChangeError::CommitError(CommitError::Unknown)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_wait_during_an_election_but_fail_fast_after_long_quorum_loss() {
        let (quorum_loss, t0) = (QuorumLoss::default(), Instant::now());
        let at = |seconds| t0 + Duration::from_secs(seconds);
        assert!(!quorum_loss.observe(false, t0) && !quorum_loss.observe(false, at(4)));
        assert!(quorum_loss.observe(false, at(5)) && quorum_loss.observe(false, at(14)));
        assert!(!quorum_loss.observe(true, at(15)) && !quorum_loss.observe(false, at(16)));
        assert!(!quorum_loss.observe(false, at(60)), "the old observation expired");
    }
}
