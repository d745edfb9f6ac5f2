//! Link alarms (O-3). The affected node raises an alarm, and clears it when the link recovers, is
//! disabled or is deleted.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use spanmq_clock::wall_ms;
use spanmq_link_protocol::forward::ConnectionState;
use spanmq_link_protocol::line::BacklogFinding;
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::replication::Phase;
use spanmq_sites::Site;
use spanmq_state::command::AlarmCommand;
use spanmq_state::{AlarmKind, Command, State};

use crate::budget::BufferUse;
use crate::context::Common;
use crate::hub::{self, Hub};
use crate::region;
use crate::registry::LinkState;
use crate::status::StatusView;
use crate::timed_state::is_recovering;

const PERIOD: Duration = Duration::from_secs(1);
/// How long one of a link's message-forwarding connections may be down without an alarm. A normal
/// reconnect takes a second.
const POOL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long route replication may be down without an alarm (O-3).
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);

/// How often an active alarm takes a new cause at most. Each change is a write to the Raft log.
const CAUSE_PERIOD: Duration = Duration::from_secs(15);
/// How long the alarm about a rejected incoming message stays after the last one.
const REJECTED_SHOWN: Duration = Duration::from_secs(300);

const SITES_PERIOD: Duration = Duration::from_secs(5);
/// Time that sites get to reconnect after the hub starts, before they count as absent.
const START_GRACE: Duration = Duration::from_secs(60);
/// Maximum number of per-site alarms. One summary alarm covers any further absent sites.
const SITE_ALARMS_MAX: usize = 100;

const RESOURCE_DOWN: &str = "resource_down";

/// The alarms that should be active: maps each alarm's name to the text of its cause.
type Wanted = BTreeMap<String, String>;

/// Adds the alarms that should be active for one link to `wanted`.
fn of_link(link: &str, view: &StatusView, now: SystemTime, wanted: &mut Wanted) {
    let lasts = |since: SystemTime| now.duration_since(since).unwrap_or_default();
    let text = |reason: &Option<Reason>| {
        reason.as_ref().map_or_else(|| "unknown".to_owned(), ToString::to_string)
    };
    let mut down = view.connections.values().map(|(timed, ..)| timed);
    let down = down.find(|timed| {
        timed.state != ConnectionState::Connected && lasts(timed.down_since) > POOL_TIMEOUT
    });
    if let Some(timed) = down {
        wanted.insert(AlarmKind::LinkDown.name_for(link), text(&timed.reason));
    }
    if view.trouble.is_some() {
        wanted.insert(AlarmKind::LinkDown.name_for(link), text(&view.trouble));
    }
    let BacklogFinding { not_shrinking, stalled, stuck } = &view.backlog;
    let stuck = stuck.as_ref().filter(|_| down.is_none());
    if let Some(reason) = not_shrinking.as_ref().or(stalled.as_ref()).or(stuck) {
        wanted.insert(AlarmKind::LinkBacklog.name_for(link), reason.to_string());
    }
    let mut actors = view.replication.values().map(|(timed, _)| timed);
    let replication = actors.find(|timed| {
        let refused = timed.state == Phase::Rejected
            || timed.reason.as_ref().is_some_and(|reason| reason.word.is_refusal());
        !matches!(timed.state, Phase::Online | Phase::Disabled)
            && (refused || lasts(timed.down_since) > REPLICATION_TIMEOUT)
    });
    if let Some(timed) = replication.or(view.fault.as_ref()) {
        wanted.insert(AlarmKind::LinkReplication.name_for(link), text(&timed.reason));
    }
}

/// Keeps the `known` alarms of a link whose connections have only just come up, so that they do not flap.
fn keep_until_recovered(
    link: &str,
    (view, now): (&StatusView, SystemTime),
    known: &Wanted,
    wanted: &mut Wanted,
) {
    let kinds = [
        (AlarmKind::LinkDown, view.connections.values().any(|(it, ..)| is_recovering(it, now))),
        (
            AlarmKind::LinkReplication,
            view.replication.values().any(|(it, _)| is_recovering(it, now)),
        ),
    ];
    for (kind, _) in kinds.into_iter().filter(|(_, is_kept)| *is_kept) {
        if let Some((name, why)) = known.get_key_value(&kind.name_for(link)) {
            wanted.entry(name.clone()).or_insert_with(|| why.clone());
        }
    }
}

/// Raises the alarm about a link's backlog before its buffer is full, and adds the limit to its text.
fn of_buffer(link: &str, buffer: Option<BufferUse>, wanted: &mut Wanted) {
    let Some(BufferUse { text, is_high }) = buffer else { return };
    match wanted.entry(AlarmKind::LinkBacklog.name_for(link)) {
        Entry::Occupied(mut why) => *why.get_mut() = format!("{}; {text}", why.get()),
        Entry::Vacant(why) if is_high => _ = why.insert(text),
        Entry::Vacant(_) => {}
    }
}

/// Tracks a hub's disconnected sites and the alarms for them.
struct AbsentSites {
    after: Duration,
    started: Instant,
    checked_at: Option<Instant>,
    /// Disconnect time of each site in Unix milliseconds, kept even after its session has expired.
    left_ms: BTreeMap<String, u64>,
    alarms: Wanted,
}

impl AbsentSites {
    fn refresh(&mut self, common: &Common, hub: &Hub) {
        if self.checked_at.is_some_and(|at| at.elapsed() < SITES_PERIOD.min(self.after).max(PERIOD))
        {
            return;
        }
        self.checked_at = Some(Instant::now());
        let has_sites = |state: &State| Site::names(state).next().is_some().then(|| state.clone());
        let state = common.ports.cluster.get(has_sites).unwrap_or_default();
        let invited: HashSet<_> = Site::names(&state).collect();
        hub.keep_only(|site| invited.contains(site));
        let (now_ms, before) = (wall_ms(), std::mem::take(&mut self.left_ms));
        let is_due = !self.after.is_zero() && self.started.elapsed() >= START_GRACE.min(self.after);
        if is_due && common.ports.leader.leading() {
            let away = hub::disconnected(&state).filter(|(site, _)| !hub.is_connected_here(site));
            let left =
                |site: &str, at: Option<u64>| at.or(before.get(site).copied()).unwrap_or(now_ms);
            self.left_ms = away.map(|(site, at)| (site.to_owned(), left(site, at))).collect();
        }
        let is_absent = |at: u64| Duration::from_millis(now_ms.saturating_sub(at)) >= self.after;
        let mut absent = self.left_ms.iter().filter(|(_, at)| is_absent(**at));
        let alarm = |(site, at): (&String, &u64)| {
            let at = humantime::format_rfc3339_seconds(
                SystemTime::UNIX_EPOCH + Duration::from_millis(*at),
            );
            let why = format!(
                "Site {site} has not been connected since {at}. Check its network connection and power supply."
            );
            (AlarmKind::SiteAbsent.name_for(site), why)
        };
        self.alarms = absent.by_ref().take(SITE_ALARMS_MAX).map(alarm).collect();
        let more = format!(
            "More than {SITE_ALARMS_MAX} sites are disconnected; `spanmq link sites --status disconnected` lists them all."
        );
        self.alarms.extend(absent.next().map(|_| (AlarmKind::SiteAbsent.name().to_owned(), more)));
    }
}

/// Adds all alarms that should be active for one link on this node to `wanted`.
fn of_state(common: &Common, state: &LinkState, known: &Wanted, wanted: &mut Wanted) {
    let (enabled, link) = {
        let entry = state.entry.read();
        (entry.config.enable, entry.config.name.clone())
    };
    if enabled {
        let (view, now) = (state.status.view(), SystemTime::now());
        of_link(&link, &view, now, wanted);
        keep_until_recovered(&link, (&view, now), known, wanted);
        of_buffer(&link, state.buffer_use(), wanted);
        let rejected = state.warnings.lock().rejected_within(REJECTED_SHOWN).cloned();
        let name = || AlarmKind::LinkRejected.name_for(&link);
        wanted.extend(rejected.map(|reason| (name(), reason.to_string())));
        let is_down = wanted.contains_key(&AlarmKind::LinkReplication.name_for(&link))
            || state.used_up_volume().is_some();
        let broken = region::status::alarm(common, state, is_down);
        wanted.extend(broken.map(|it| (AlarmKind::Region.name_for(&link), it.to_string())));
    }
    if enabled && common.ports.leader.leading() {
        let config = state.entry.read().config.clone();
        let pending = crate::mqtt_link::site::pending_edit(common, &config);
        // An active alarm keeps its text, so it leaves out the filters, which the hub may change.
        wanted
            .extend(pending.map(|it| {
                (AlarmKind::LinkApproval.name_for(&link), it.word.sentence().to_owned())
            }));
    }
    // The copies of a disabled link grow old too.
    let stale = region::status::stale_logins(common, state);
    wanted.extend(stale.map(|it| (AlarmKind::LoginsStale.name_for(&link), it.to_string())));
    // The volume cap is cluster-wide, so only the leader raises its alarm.
    if let Some(volume) =
        state.used_up_volume().filter(|_| enabled && common.ports.leader.leading())
    {
        let why = crate::cap::used_up(&volume).to_string();
        wanted.insert(AlarmKind::LinkVolume.name_for(&link), why);
    }
}

/// Raises and clears alarms once a second, until the node stops. A disconnected site counts as
/// absent after `site_absent_after`, or never if that is zero.
pub(crate) async fn run(common: Common, hub: Arc<Hub>, site_absent_after: Duration) {
    let (Common { registry, ports, node_id: node, .. }, started) = (&common, Instant::now());
    let (left_ms, alarms) = Default::default();
    let mut sites =
        AbsentSites { after: site_absent_after, started, checked_at: None, left_ms, alarms };
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // Alarms from before a restart are still active in the replicated state. The first iteration
    // loads them, so that they are cleared if they no longer apply.
    let (mut active, mut causes_due) = (None::<Wanted>, started);
    loop {
        ticks.tick().await;
        sites.refresh(&common, &hub);
        let mut wanted = sites.alarms.clone();
        let known = active.take().unwrap_or_else(|| ports.leader.active_alarms());
        registry.all().iter().for_each(|state| of_state(&common, state, &known, &mut wanted));
        region::logins::update_source(&common).await;
        let takes_causes = Instant::now() >= causes_due;
        if takes_causes {
            causes_due = Instant::now() + CAUSE_PERIOD;
        }
        keep_texts(&known, &mut wanted, takes_causes);
        let commands = changes(&known, &wanted, *node);
        active = Some(match commands.is_empty() {
            true => known,
            // Without a quorum the proposal fails, and the next iteration retries it.
            false => match ports.learnt.propose(commands).await {
                Ok(_) => {
                    log_region_alarms(&known, &wanted);
                    wanted
                }
                Err(_) => known,
            },
        });
    }
}

/// The causes of the other alarms are logged where they occur.
fn log_region_alarms(known: &Wanted, wanted: &Wanted) {
    let kinds = [AlarmKind::LoginsStale, AlarmKind::Region];
    let is_logged = |name: &str| kinds.iter().any(|kind| name.starts_with(kind.name()));
    for (alarm, why) in wanted.iter().filter(|it| is_logged(it.0) && !known.contains_key(it.0)) {
        tracing::warn!(alarm, "{why}");
    }
    for alarm in known.keys().filter(|it| is_logged(it) && !wanted.contains_key(*it)) {
        tracing::info!(alarm, "alarm cleared");
    }
}

/// Leaves active alarms their texts, whose figures and details change often. With `takes_causes`, the
/// alarm of a link that is down gets its new text if the first sentence, which names the cause, differs.
fn keep_texts(known: &Wanted, wanted: &mut Wanted, takes_causes: bool) {
    for (name, why) in wanted {
        let Some(former) = known.get(name) else { continue };
        let has_new_cause = former.split('.').next() != why.split('.').next();
        if !(takes_causes && has_new_cause && reason(name) == RESOURCE_DOWN) {
            why.clone_from(former);
        }
    }
}

fn changes(known: &Wanted, wanted: &Wanted, node: u64) -> Vec<Command> {
    let at_ms = wall_ms();
    let raised = wanted.iter().filter(|(name, why)| known.get(*name) != Some(why));
    let raised = raised.map(|(name, why)| AlarmCommand::Activate {
        name: name.as_str().into(),
        node,
        message: match reason(name) {
            RESOURCE_DOWN => format!("resource down: {why}").into(),
            _ => why.as_str().into(),
        },
        details: details(name, why).into(),
        at_ms,
    });
    let ended = known.keys().filter(|name| !wanted.contains_key(*name));
    let ended =
        ended.map(|name| AlarmCommand::Deactivate { name: name.as_str().into(), node, at_ms });
    raised.chain(ended).map(Command::Alarm).collect()
}

fn reason(name: &str) -> &'static str {
    let reasons = [
        (AlarmKind::LinkBacklog, "backlog"),
        (AlarmKind::LinkApproval, "edit_needs_approval"),
        (AlarmKind::LinkVolume, "volume_used_up"),
        (AlarmKind::LinkRejected, "inbound_unusable"),
        (AlarmKind::LoginsStale, "logins_stale"),
        (AlarmKind::Region, "region"),
        (AlarmKind::SiteAbsent, "site_absent"),
    ];
    let found = reasons.into_iter().find(|(kind, _)| name.starts_with(kind.name()));
    found.map_or(RESOURCE_DOWN, |(_, reason)| reason)
}

fn details(name: &str, why: &str) -> String {
    serde_json::json!({ "resource_id": name, "reason": reason(name), "cause": why }).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::Status;
    use spanmq_link_protocol::reason::ReasonWord;
    use spanmq_link_protocol::replication::ReplicationCounters;

    fn alarms(status: &Status, later: Duration) -> Vec<String> {
        let mut wanted = Wanted::new();
        of_link("eu", &status.view(), SystemTime::now() + later, &mut wanted);
        wanted.into_keys().collect()
    }

    #[test]
    fn link_alarm_is_raised_at_once_if_rejected_and_after_30_s_if_disconnected() {
        let status = Status::new();
        let shown = &mut ReplicationCounters::default();
        let zero = ReplicationCounters::default();
        status.replication("n1", Phase::Disconnected, None, zero, shown);
        assert!(alarms(&status, Duration::from_secs(20)).is_empty());
        assert_eq!(alarms(&status, Duration::from_secs(31)), ["cluster_link_replication:eu"]);
        let refused = Some(ReasonWord::UnknownCluster.into());
        status.replication("n1", Phase::Rejected, refused, zero, shown);
        assert_eq!(alarms(&status, Duration::ZERO), ["cluster_link_replication:eu"]);
        status.replication("n1", Phase::Online, None, zero, shown);
        assert!(alarms(&status, Duration::from_secs(60)).is_empty());
    }

    #[test]
    fn silent_remote_raises_an_alarm_at_once_although_the_link_was_online() {
        let status = Status::new();
        let (zero, shown) = (ReplicationCounters::default(), &mut ReplicationCounters::default());
        status.replication("n1", Phase::Online, None, zero, shown);
        status.fault("eu", Some((Phase::Disconnected, ReasonWord::RemoteSilent.into())));
        assert_eq!(alarms(&status, Duration::ZERO), ["cluster_link_replication:eu"]);
        status.fault("eu", None);
        assert!(alarms(&status, Duration::from_secs(60)).is_empty());
        let states: Vec<_> = status.events().iter().map(|event| event.state).collect();
        assert_eq!(states, ["online", "disconnected", "online"]);
    }

    #[test]
    fn reconnect_attempts_do_not_postpone_the_alarm_for_a_lost_link_connection() {
        let status = Status::new();
        status.connection(1, ConnectionState::Disconnected, None, 0);
        assert!(alarms(&status, Duration::from_secs(4)).is_empty());
        status.connection(1, ConnectionState::Connecting, None, 0);
        assert_eq!(alarms(&status, Duration::from_secs(6)), ["cluster_link:eu"]);
        status.connection(1, ConnectionState::Connected, None, 0);
        assert!(alarms(&status, Duration::from_secs(60)).is_empty());
    }

    #[test]
    fn alarm_of_a_link_that_stays_down_follows_its_cause_but_not_the_details() {
        let alarm = |word, detail| {
            let why = Reason::with_detail(word, detail).to_string();
            Wanted::from([(AlarmKind::LinkDown.name_for("eu"), why)])
        };
        let known = alarm(ReasonWord::ConnectionRefused, "10.0.0.1");
        let proposed = |mut wanted, takes_causes| {
            keep_texts(&known, &mut wanted, takes_causes);
            changes(&known, &wanted, 1).len()
        };
        assert_eq!(proposed(alarm(ReasonWord::ConnectionRefused, "10.0.0.2"), true), 0);
        assert_eq!(proposed(alarm(ReasonWord::LoginRefused, "0x86"), false), 0);
        assert_eq!(proposed(alarm(ReasonWord::LoginRefused, "0x86"), true), 1);
    }

    #[test]
    fn only_changed_alarms_are_proposed() {
        let wanted = Wanted::from([("a".to_owned(), "why".to_owned())]);
        assert_eq!(changes(&wanted, &wanted, 1), []);
        assert_eq!(changes(&Wanted::new(), &wanted, 1).len(), 1);
        assert!(matches!(
            changes(&wanted, &Wanted::new(), 1)[..],
            [Command::Alarm(AlarmCommand::Deactivate { .. })]
        ));
    }
}
