//! Decides whether this node is so slow that it steps aside (decision 71).
//!
//! Each node judges only itself, because a slow or unreachable one may not learn a decision through
//! Raft. While it has symptoms, it exchanges reports with the other members.
//!
//! *Invariant:* a node steps aside only while a majority reports to be healthy. It has reported its own
//! symptoms for seconds by then, and is not part of any such majority until it has returned. So at
//! most a minority is aside.

mod cpu;
mod symptoms;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spanmq_state::NodeId;

use self::cpu::CpuProbes;
pub use self::symptoms::Symptom;
use self::symptoms::{LIMIT, Level, Recent, WINDOW};
use crate::placement::Member;

/// How many times worse than a majority a node must be to give up work.
const CLEARLY_WORSE: Level = 3;
/// How long a report counts.
const REPORT_FOR: Duration = Duration::from_secs(5);
/// For how many samples a slow node waits for another to give up work, before it reports overload.
const OVERLOAD_AFTER: usize = 3;
/// How long all probes must pass before a node returns. It doubles with each recent step aside.
const RETURN_AFTER: Duration = Duration::from_secs(5);
const RETURN_AFTER_MAX: Duration = Duration::from_secs(300);
/// For how long giving up work counts as recent.
const RECENT: Duration = Duration::from_secs(600);
/// A node whose symptoms end this soon after it has given up work was only overloaded.
const RELIEF_WITHIN: Duration = Duration::from_secs(5);
/// A node whose symptoms begin this soon after that has got the overload with the work.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(20);
/// How long a node that has given up work leaves the election to the others.
const SUCCESSOR_WITHIN: Duration = Duration::from_secs(5);
/// A symptom of this level is a failure, and not the result of moved work.
const HUNG: Level = LIMIT * 10;

/// What a node tells another about itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The level of the symptoms that only this node can cause, and of the others.
    own: Level,
    shared: Level,
    /// Whether real work was slow lately, so that the node wants to compare probes.
    is_suspect: bool,
    is_aside: bool,
    is_full: bool,
    is_leaving: bool,
    leads_in: Option<u64>,
    /// The level of its CPU probe, if that has run lately.
    cpu: Option<Level>,
    /// How long ago it gave up work, if that has ended its symptoms.
    relieved_ms_ago: Option<u64>,
    /// Whether it cannot connect to the node that gets this report.
    pub misses_receiver: bool,
}

/// What a node has measured in the last second.
#[derive(Debug, Clone, Default)]
pub struct Sample {
    /// The results of real work, and of probes.
    pub work: Vec<Symptom>,
    pub probes: Vec<Symptom>,
    /// The time of the CPU probe, or zero.
    pub cpu_probe: Duration,
    pub leader: Option<NodeId>,
    /// The current term, if this node leads as far as it knows.
    pub leads_in: Option<u64>,
    /// Whether this node leads, and a member has stopped asking it for a lease.
    pub has_silent_member: bool,
    /// Whether its disk is full. Writes then wait, which has its own rules and alarm.
    pub is_full: bool,
    /// Whether the node is stopping or draining.
    pub is_leaving: bool,
}

/// A node's judgement of itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Standing {
    #[default]
    Healthy,
    /// It is slow, and moving its work would not help.
    Overloaded(Symptom),
    /// It is clearly worse than a majority, and gives up all that others can do.
    Aside(Symptom),
}

/// What the node must do until the next sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decision {
    pub standing: Standing,
    /// Whether this node leads. One that is slow may not have noticed its successor in Raft yet.
    pub leads: bool,
    /// The voter to transfer the leadership to.
    pub successor: Option<NodeId>,
    /// Whether to start no election, because this node is slow and a healthy one leads or soon will.
    pub postpones_election: bool,
    pub exchanges_reports: bool,
    pub probes_disk: bool,
    pub probes_cpu: bool,
}

/// One node's judgement of its own health.
#[derive(Debug, Default)]
pub struct Health {
    me: NodeId,
    own: Recent,
    shared: Recent,
    cpu: CpuProbes,
    latest: Sample,
    /// The last known leader.
    leader: Option<NodeId>,
    reports: BTreeMap<NodeId, (Instant, HealthReport)>,
    standing: Standing,
    /// For how many more samples real work counts as slow lately.
    suspect_for: usize,
    /// For how many samples a symptom has lasted without a remedy.
    unrelieved_for: usize,
    /// Since when this node has had symptoms, and when it last had one that was its fault.
    slow_since: Option<Instant>,
    at_fault_at: Option<Instant>,
    /// When it last began to give up work, and how often it has stepped aside recently.
    gave_up_at: Option<Instant>,
    steps_aside: u32,
}

impl Health {
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self { me, ..Self::default() }
    }

    #[must_use]
    pub fn report(&self, now: Instant) -> HealthReport {
        let has_helped = |at: &Instant| {
            (RELIEF_WITHIN..RECENT).contains(&(now - *at))
                && self.at_fault_at.is_none_or(|last| last < *at + RELIEF_WITHIN)
        };
        HealthReport {
            own: self.own.noticeable(),
            shared: self.shared.noticeable(),
            is_suspect: self.suspect_for > 0 && !self.is_aside(),
            is_aside: self.is_aside(),
            is_full: self.latest.is_full,
            is_leaving: self.latest.is_leaving,
            leads_in: self.latest.leads_in,
            cpu: self.cpu.best().map(|it| Symptom::Cpu(it).level()),
            relieved_ms_ago: (self.gave_up_at.filter(has_helped))
                .map(|at| (now - at).as_millis() as u64),
            misses_receiver: false,
        }
    }

    pub fn note_report(&mut self, now: Instant, from: NodeId, report: HealthReport) {
        self.reports.insert(from, (now, report));
    }

    /// The members that have stepped aside, which may include this node.
    pub fn aside(&self) -> impl Iterator<Item = NodeId> {
        let others = self.reports.iter().filter(|(_, (_, it))| it.is_aside).map(|(node, _)| *node);
        others.chain(self.is_aside().then_some(self.me))
    }

    /// Call this once a second.
    pub fn tick(&mut self, now: Instant, sample: Sample, members: &[Member]) -> Decision {
        self.reports.retain(|_, (at, _)| now - *at < REPORT_FOR);
        self.record(now, sample, members);
        let terms = self.reports.values().map(|(_, it)| it.leads_in);
        let other_leader = terms.max().flatten();
        let leads = self.latest.leads_in > other_leader;
        let resigns = if self.is_aside() {
            self.try_return(now, members);
            self.is_aside()
        } else {
            self.judge(now, leads, members)
        };
        if self.own.is_slow() || self.shared.is_slow() && leads {
            self.at_fault_at = Some(now);
        }
        let is_compared = self.suspect_for > 0 || self.reports.values().any(|it| it.1.is_suspect);
        let fit = self.reports.iter().filter(|(node, (_, it))| {
            let can_lead = members.iter().any(|it| it.node == **node && it.is_voter && it.is_up);
            can_lead && it.is_healthy() && !it.is_leaving
        });
        let successor = fit.min_by_key(|(_, (_, it))| it.own).map(|(node, _)| *node);
        Decision {
            standing: self.standing,
            leads,
            successor: successor.filter(|_| leads && resigns),
            postpones_election: self.postpones_election(now),
            exchanges_reports: self.suspect_for > 0
                || self.is_aside()
                || self.latest.has_silent_member,
            probes_disk: self.is_aside() || is_compared && members.len() > 2,
            probes_cpu: self.is_aside() || self.is_asked_for_cpu_probe(),
        }
    }

    fn postpones_election(&self, now: Instant) -> bool {
        let has_healthy_leader =
            self.reports.values().any(|(_, it)| it.leads_in.is_some() && it.is_healthy());
        self.gave_up_at.is_some_and(|at| now - at < SUCCESSOR_WITHIN)
            || has_healthy_leader && (self.is_aside() || self.own.is_slow())
    }

    /// The CPU probe adds to the load, so a node with clients runs it only for a comparison, and rarely.
    fn is_asked_for_cpu_probe(&self) -> bool {
        self.cpu.best().is_none()
            && self.reports.values().any(|(_, it)| it.is_aside && it.cpu >= Some(LIMIT))
    }

    /// The result of the CPU probe while this node is aside, unless a majority has as little CPU.
    fn lack_of_cpu(&self, members: &[Member]) -> Option<Symptom> {
        let symptom = self.cpu.best().filter(|_| self.is_aside()).map(Symptom::Cpu)?;
        let is_alike = |it: &HealthReport| {
            it.cpu.is_some_and(|it| it.saturating_mul(CLEARLY_WORSE) > symptom.level())
        };
        (!self.is_majority(members, is_alike)).then_some(symptom)
    }

    fn is_aside(&self) -> bool {
        matches!(self.standing, Standing::Aside(_))
    }

    fn record(&mut self, now: Instant, mut sample: Sample, members: &[Member]) {
        // A node without a quorum is cut off and not slow, and is reported as such.
        let voters = members.iter().filter(|it| it.is_voter);
        if voters.clone().filter(|it| it.is_up).count() * 2 <= voters.count() {
            sample.work.retain(|it| !it.is_shared());
            self.shared = Recent::default();
        }
        self.cpu.note(now, sample.cpu_probe);
        sample.probes.extend(self.lack_of_cpu(members));
        if sample.is_full {
            (sample.work, sample.probes) = Default::default();
        } else if self.is_majority(members, |it| it.misses_receiver) {
            sample.work.push(Symptom::Unreachable);
        }
        // The shared symptoms so far may be the fault of the former leader.
        if sample.leader.is_some_and(|it| self.leader.replace(it).is_some_and(|was| was != it)) {
            self.shared = Recent::default();
            self.slow_since.take_if(|_| !self.own.was_slow());
        }
        let all = sample.work.iter().chain(&sample.probes).copied();
        self.own.push(all.clone().filter(|it| !it.is_shared()));
        self.shared.push(all.filter(|it| it.is_shared()));
        let is_work_slow = sample.work.iter().any(|it| it.is_suspicious());
        self.suspect_for = if is_work_slow { WINDOW } else { self.suspect_for.saturating_sub(1) };
        let was_slow = self.own.was_slow() || self.shared.was_slow();
        self.slow_since = was_slow.then(|| self.slow_since.unwrap_or(now));
        self.latest = sample;
    }

    /// Judges a node that is not aside. Returns whether it should not lead.
    fn judge(&mut self, now: Instant, leads: bool, members: &[Member]) -> bool {
        let Some(symptom) = self.own.lasting().or(self.shared.lasting()) else {
            (self.standing, self.unrelieved_for) = (Standing::Healthy, 0);
            return false;
        };
        let is_current = if symptom.is_shared() { &self.shared } else { &self.own }.is_slow();
        let gives_up = is_current
            && self.is_worse_than_majority(symptom, leads, members)
            && !self.has_inherited(symptom);
        // A leader first passes on only the leadership, which may be all that it is too slow for.
        if gives_up && !(leads && symptom.is_shared()) {
            let is_repeated = self.gave_up_at.is_some_and(|at| now - at < RECENT);
            self.steps_aside = if is_repeated { self.steps_aside.saturating_add(1) } else { 1 };
            (self.standing, self.unrelieved_for) = (Standing::Aside(symptom), 0);
            self.cpu = CpuProbes::default();
        } else if self.unrelieved_for >= OVERLOAD_AFTER {
            self.standing = Standing::Overloaded(symptom);
        } else {
            self.unrelieved_for += 1;
        }
        if gives_up {
            (self.gave_up_at, self.at_fault_at) = (Some(now), Some(now));
        }
        gives_up
    }

    /// Whether a majority is clearly better, so that `symptom` is this node's fault. The shared
    /// symptoms of followers are their leader's fault, and say nothing about them then.
    fn is_worse_than_majority(&self, symptom: Symptom, leads: bool, members: &[Member]) -> bool {
        let is_better = |it: &HealthReport| {
            it.is_healthy()
                && it.own.saturating_mul(CLEARLY_WORSE) <= symptom.level()
                && (leads || it.shared < LIMIT)
        };
        let has_healthy_leader =
            self.reports.values().any(|(_, it)| it.leads_in.is_some() && is_better(it));
        self.is_majority(members, is_better)
            && (leads || !symptom.is_shared() || has_healthy_leader)
    }

    /// Whether `symptom` began when another node got rid of its own by giving up work.
    fn has_inherited(&self, symptom: Symptom) -> bool {
        let began_after = |(at, it): &(Instant, HealthReport)| {
            let gave_up_at = at.checked_sub(Duration::from_millis(it.relieved_ms_ago?))?;
            let since = self.slow_since?;
            Some(since + RELIEF_WITHIN >= gave_up_at && since <= gave_up_at + FOLLOWS_WITHIN)
        };
        symptom != Symptom::Unreachable
            && symptom.level() < HUNG
            && self.reports.values().any(|it| began_after(it) == Some(true))
    }

    /// Ends stepping aside once the probes have passed for long enough.
    fn try_return(&mut self, now: Instant, members: &[Member]) {
        if self.own.is_slow()
            || self.latest.is_full
            || self.shared.is_slow()
                && self.is_worse_than_majority(Symptom::NoLease, false, members)
        {
            self.at_fault_at = Some(now);
        }
        let factor = 2_u32.saturating_pow(self.steps_aside.saturating_sub(1));
        let needed = RETURN_AFTER.saturating_mul(factor).min(RETURN_AFTER_MAX);
        if self.at_fault_at.is_none_or(|at| now - at >= needed) {
            (self.own, self.shared) = Default::default();
            (self.standing, self.suspect_for) = (Standing::Healthy, 0);
        }
    }

    /// Whether the other members whose report `holds` are a majority, and a majority of the voters.
    fn is_majority(&self, members: &[Member], holds: impl Fn(&HealthReport) -> bool) -> bool {
        let holds = |it: &&Member| self.reports.get(&it.node).is_some_and(|(_, it)| holds(it));
        let voters = members.iter().filter(|it| it.is_voter);
        members.iter().filter(holds).count() * 2 > members.len()
            && voters.clone().filter(holds).count() * 2 > voters.count()
    }
}

impl HealthReport {
    fn is_healthy(&self) -> bool {
        self.own < LIMIT && !self.is_aside && !self.is_full
    }
}
