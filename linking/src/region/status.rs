//! Reports the state of a link's `region` settings, and their warnings.

use std::time::{Duration, Instant};

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_region::logins::STALE_AFTER;
use spanmq_region::{CopyReport, RegionReport, RegionState};
use spanmq_state::region::logins::LoginSource;

use super::logins;
use crate::Linking;
use crate::context::Common;
use crate::registry::LinkState;

/// The time that a link gets for its first comparison, before old copies count as stale.
const START_GRACE: Duration = Duration::from_secs(30);
/// A shorter interruption causes no warning.
const INTERRUPTION_GRACE: Duration = Duration::from_secs(5);
/// Maximum number of conflicts that are named; the rest are only counted.
const CONFLICTS_NAMED: usize = 10;

impl Linking {
    /// The state of a link's `region` settings, if this node is its runner. While there is none, the
    /// leader reports.
    #[must_use]
    pub fn region_status(&self, link: &str) -> Option<RegionReport> {
        let state = self.registry.get(link)?;
        let (config, now) = (state.entry.read().config.clone(), Instant::now());
        let Common { ports, node_id, .. } = &self.common;
        let runner = ports.cluster.runner(&config);
        runner.map_or_else(|| ports.leader.leading(), |it| it == *node_id).then_some(())?;
        let logins = copies(&self.common, &state);
        let has_quorum = ports.cluster.has_quorum();
        state.region.with(|running| {
            let claims = &running.claims.unsent;
            RegionReport {
                state: match has_quorum {
                    true => running.partner.state(&config.region),
                    false => RegionState::Interrupted,
                },
                lag_ms: claims.lag(now).max(running.logins.lag(now)).as_millis() as u64,
                pending: (claims.count() + running.logins.count()) as u64,
                overflows: claims.overflows + running.logins.overflows,
                logins,
            }
        })
    }
}

/// What this cluster has, if it copies the logins of this link's remote.
fn copies(common: &Common, state: &LinkState) -> Option<CopyReport> {
    let link = state.entry.read().config.clone();
    if !link.copies_logins() {
        return None;
    }
    let now_ms = spanmq_clock::expiry_clock_ms();
    Some(common.ports.cluster.get(|state| {
        let source = LoginSource::find(state.access()).filter(|it| *it.region == link.name);
        let compared_ms = source.map(|it| it.compared_ms).filter(|ms| *ms > 0);
        let (names, conflicts) = state.access().conflicts();
        CopyReport {
            copies: state.access().copies() as u64,
            compared_ago_ms: compared_ms.map(|ms| now_ms.saturating_sub(ms)),
            conflicts: conflicts as u64,
            conflict_names: names.take(CONFLICTS_NAMED).map(CopyReport::describe).collect(),
        }
    }))
}

/// On the leader: why the logins that this link copies may be outdated.
pub(crate) fn stale_logins(common: &Common, state: &LinkState) -> Option<Reason> {
    let link = state.entry.read().config.clone();
    let source = link.region.logins_from.as_ref().filter(|_| common.ports.leader.leading())?;
    if **source != *common.local_cluster && common.registry.get(source).is_none() {
        let detail = format!("logins_from is {source}, which is neither this cluster nor a link");
        return Some(Reason::with_detail(ReasonWord::LoginsStale, &detail));
    }
    let age = state.region.with(|running| running.started.elapsed());
    let age = age.or((!link.enable).then_some(START_GRACE))?;
    let report = copies(common, state)?;
    let detail = match report.compared_ago_ms.map(Duration::from_millis) {
        _ if state.used_up_volume().is_some() => "the link's volume is used up",
        _ if age < START_GRACE => return None,
        None if age >= STALE_AFTER || report.copies == 0 => "no comparison has been completed",
        Some(ago) if ago >= STALE_AFTER => "the source has not been heard for more than 150 s",
        _ => return None,
    };
    Some(Reason::with_detail(ReasonWord::LoginsStale, detail))
}

/// On the leader: why this cluster refuses the link's remote as the source of its logins.
fn refusal(common: &Common, link: &LinkConfig) -> Option<Reason> {
    (link.copies_logins() && common.ports.leader.leading()).then_some(())?;
    common.ports.cluster.get(|state| {
        let refused = LoginSource::refused(state.access()).filter(|it| *it.region == link.name)?;
        Some(logins::refusal(LoginSource::pinned(state.access())?.cluster_id == refused.cluster_id))
    })
}

pub(super) fn is_retained(common: &Common, topic: &str) -> bool {
    common.ports.cluster.get(|state| state.retained().get(topic).is_some())
}

/// On the leader: a status topic of a selected client that this link does not sync.
fn unsynced_status(common: &Common, state: &LinkState) -> Option<Reason> {
    common.ports.leader.leading().then_some(())?;
    state.region.with(|running| running.unsynced.warning(|it| is_retained(common, it)))?
}

/// Whether this node's link is down and another node is its runner. That node then reports whether
/// logins and claims reach the other region, and this one only that its link is down.
fn is_covered(common: &Common, state: &LinkState, link: &LinkConfig) -> bool {
    !state.status.is_online()
        && common.ports.cluster.runner(link).is_some_and(|it| it != common.node_id)
}

/// The cause of the alarm that regions do not work. Call it regularly.
pub(crate) fn alarm(common: &Common, state: &LinkState, is_down: bool) -> Option<Reason> {
    let link = state.entry.read().config.clone();
    let mut problems = Vec::from_iter(refusal(common, &link));
    problems.extend(unsynced_status(common, state));
    let is_covered = is_covered(common, state, &link);
    state.region.with(|running| {
        problems.extend(running.partner.warning(&link.region).filter(|_| !is_covered));
        problems.extend(running.logins_problem.clone());
        running.alarm.check(Instant::now(), problems, is_down)
    })?
}

pub(crate) fn warnings(common: &Common, state: &LinkState) -> Vec<Reason> {
    let link = state.entry.read().config.clone();
    let is_covered = is_covered(common, state, &link);
    let of_sending = state.region.with(|running| {
        let is_brief = running.failing_since.is_some_and(|at| at.elapsed() < INTERRUPTION_GRACE);
        let of_partner = running.partner.warning(&link.region).filter(|_| !is_brief && !is_covered);
        let is_new = |it: &Reason| of_partner.as_ref().is_none_or(|known| known.word != it.word);
        [running.logins_problem.clone().filter(is_new), of_partner]
    });
    let mut all = Vec::from_iter(of_sending.into_iter().flatten().flatten());
    all.extend(stale_logins(common, state));
    all.extend(refusal(common, &link));
    all.extend(unsynced_status(common, state));
    if common.ports.leader.leading()
        && let Some(report) = copies(common, state)
    {
        let more = report.conflicts.saturating_sub(1);
        all.extend(report.conflict_names.first().map(|name| {
            let detail = if more == 0 { name.clone() } else { format!("{name} and {more} more") };
            Reason::with_detail(ReasonWord::LoginConflict, &detail)
        }));
    }
    all
}
