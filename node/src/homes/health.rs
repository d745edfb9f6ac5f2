//! Measures this node's work for its [`Health`], exchanges reports with the other members, and carries
//! out the decisions (`docs/operations.md`, "A slow node").

mod probes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_replica::{Decision, Health, HealthReport, Sample, Standing, Symptom};
use spanmq_state::{AlarmKind, Home, NodeId};
use spanmq_supervisor::ticker;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::probes::Probes;
use super::wire::json;
use super::{Homes, SLOW_TICK};
use crate::home_records::put_failures;
use crate::query_kind::QueryKind;

/// Generous, because the node that waits for the answer may be the slow one.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// This node's health, and what it knows of the others'.
pub(super) struct HealthWatch {
    health: Mutex<Health>,
    /// The standing that is in effect, and since when, in Unix milliseconds.
    standing: Mutex<(Standing, u64)>,
    aside: watch::Sender<BTreeSet<NodeId>>,
}

/// An alarm about this node's health.
pub(crate) struct HealthAlarm {
    pub(crate) kind: AlarmKind,
    pub(crate) detail: String,
    pub(crate) since_ms: u64,
}

impl HealthWatch {
    pub(super) fn new(me: NodeId) -> Self {
        Self {
            health: Health::new(me).into(),
            standing: Mutex::default(),
            aside: Default::default(),
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut Health) -> T) -> T {
        let mut health = self.health.lock();
        let result = change(&mut health);
        self.aside.send_replace(health.aside().collect());
        result
    }
}

pub(super) fn serve(homes: &Arc<Homes>) {
    let asked = homes.clone();
    homes.raft.peers().on_query(QueryKind::Health, move |from, body| {
        asked.note_report(from, &body);
        std::future::ready(Ok(asked.report_for(from)))
    });
}

impl Homes {
    /// Whether `node`, which may be this one, has stepped aside.
    pub(super) fn is_aside(&self, node: NodeId) -> bool {
        self.health.aside.borrow().contains(&node)
    }

    /// Follows the members that have stepped aside.
    pub(crate) fn watch_aside(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.health.aside.subscribe()
    }

    pub(crate) fn health_alarm(&self) -> Option<HealthAlarm> {
        let (standing, since_ms) = *self.health.standing.lock();
        let (kind, detail) = match standing {
            Standing::Healthy => return None,
            Standing::Overloaded(symptom) => (AlarmKind::ClusterOverloaded, symptom.to_string()),
            Standing::Aside(symptom) if self.has_only_copy() => (
                AlarmKind::NodeSlow,
                format!(
                    "{symptom}; it still serves clients, because it has the only copy of a home"
                ),
            ),
            Standing::Aside(symptom) => (AlarmKind::NodeSlow, symptom.to_string()),
        };
        Some(HealthAlarm { kind, detail, since_ms })
    }

    pub(super) async fn follow_health(self: Arc<Self>) {
        let (probes, mut ticks) = (Probes::default(), ticker(SLOW_TICK));
        let (mut transfer, leader) = (JoinSet::new(), self.raft.leader());
        loop {
            ticks.tick().await;
            let sample = Sample { leader: *leader.borrow(), ..self.sample(&probes) };
            let members = self.member_list();
            let decision = self.health.update(|it| it.tick(Instant::now(), sample, &members));
            self.take_standing(&decision).await;
            if decision.exchanges_reports {
                let others = members.iter().filter(|it| it.is_up && it.node != self.raft.id());
                others.for_each(|it| self.spawn(self.clone().exchange_reports(it.node)));
            }
            probes.start(&self, &decision);
            if decision.postpones_election {
                self.raft.postpone_election(SLOW_TICK * 2);
            }
            transfer.try_join_next();
            if let Some(to) = decision.successor.filter(|_| transfer.is_empty()) {
                tracing::warn!(
                    to = self.name_of(to),
                    "this leader is slow, and passes leadership on"
                );
                // If this fails, a later decision names a successor again.
                let raft = self.raft.clone();
                transfer.spawn(async move { raft.transfer_leader(Some(to)).await });
            }
        }
    }

    fn sample(&self, probes: &Probes) -> Sample {
        let (raft, broker, delays) = (&self.raft, &self.broker, self.raft.take_delays());
        let mut work = vec![
            Symptom::Sync(delays.log_write),
            Symptom::Journal(broker.take_journal_delay().max(self.mirrors.writes().take_longest())),
            Symptom::Worker(broker.take_worker_delay()),
            Symptom::Lag(delays.lag),
            Symptom::Proposal(delays.proposal),
        ];
        work.extend((!raft.lease_held() && !broker.is_aside()).then_some(Symptom::NoLease));
        broker.note_sync_time(delays.log_write);
        Sample {
            work,
            leads_in: raft.leads_in(),
            has_silent_member: raft.has_silent_member(),
            is_full: raft.is_disk_full() || !broker.keeps(),
            is_leaving: self.is_stopping() || broker.is_draining(),
            ..probes.take_results()
        }
    }

    /// Logs a change of standing, and gives up or resumes the lease and the clients.
    async fn take_standing(&self, &Decision { standing, leads, .. }: &Decision) {
        let (before, since_ms) = *self.health.standing.lock();
        let has_changed = std::mem::discriminant(&before) != std::mem::discriminant(&standing);
        *self.health.standing.lock() =
            (standing, if has_changed { spanmq_clock::wall_ms() } else { since_ms });
        match (before, standing) {
            _ if !has_changed => {}
            (_, Standing::Aside(symptom)) => {
                tracing::warn!(%symptom, "this node is much slower than a majority, and steps aside");
            }
            (Standing::Aside(_), _) => {
                tracing::info!("the probes of this node pass; it returns on probation");
                self.begin_probation().await;
            }
            _ => {}
        }
        let withdraws = matches!(standing, Standing::Aside(_)) && !leads && !self.has_only_copy();
        self.broker.step_aside(withdraws);
        self.raft.give_up_lease(withdraws);
    }

    /// Whether this node is the primary of sessions that no other node can take over now.
    fn has_only_copy(&self) -> bool {
        let me = self.raft.id();
        // Without copies, a mirror is the target of a planned move, which needs this node's lease.
        let has_successor = |home: &Home| {
            self.copies_kept() > 1
                && home.in_sync.iter().any(|it| it.node != me && self.is_up(it.node))
        };
        let is_needed =
            |it: &Home| it.server == me && !has_successor(it) && self.has_content(it.id);
        self.registers().iter().any(is_needed)
    }

    /// Call this before the lease is resumed, without which no home returns.
    async fn begin_probation(&self) {
        let me = self.raft.id();
        self.propose(put_failures(me, &self.failures(me).after_stepping_aside())).await;
    }

    async fn exchange_reports(self: Arc<Self>, node: NodeId) {
        let report = self.report_for(node);
        let answer = self.raft.peers().query(node, QueryKind::Health, report, ANSWER_LIMIT).await;
        if let Ok(answer) = answer {
            self.note_report(node, &answer);
        }
    }

    fn report_for(&self, node: NodeId) -> Bytes {
        let mut report = self.health.health.lock().report(Instant::now());
        report.misses_receiver = !self.is_up(node);
        json(&report)
    }

    fn note_report(&self, from: NodeId, body: &[u8]) {
        if let Ok(report) = serde_json::from_slice::<HealthReport>(body) {
            self.health.update(|it| it.note_report(Instant::now(), from, report));
        }
    }
}
