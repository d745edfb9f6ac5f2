//! Alarms about this node's own limits (L4, L8, L10). An alarm is raised when its limit is first
//! hit, and cleared after a minute without a hit. An alarm about full queues names their sessions,
//! and is cleared when the queues have space again. One alarm covers all such queues.

mod sessions;

use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_auth::Access;
use spanmq_mqtt::metrics::Metrics;
use spanmq_mqtt::{BrokerHandle, FullQueues};
use spanmq_raft::{ProposeError, RaftNode};
use spanmq_state::command::AlarmCommand;
use spanmq_state::{AlarmKind, Command};
use spanmq_supervisor::{Supervisor, next_tick};
use spanmq_transport::PeerPort;

use crate::api_port::{ApiPort, health_message};
use crate::backlogs::Backlogs;
use crate::certificates::Certificates;
use crate::disk::Disk;
use crate::file_links::FileLinks;
use crate::homes::Homes;
use crate::revocation::CrlProblems;

const PERIOD: Duration = Duration::from_secs(1);
/// An alarm is cleared once its limit has not been hit for this long.
const CLEAR_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of characters of a client ID in an alarm.
const NAME_CHARS_MAX: usize = 64;
/// Minimum interval between updates of the details, such as client IDs, in an active alarm's text.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// The largest difference from the leader's wall clock that raises no alarm.
const CLOCK_SKEW_MAX_S: u64 = 5;

/// One limit whose hits raise an alarm.
struct Limit {
    kind: AlarmKind,
    message: &'static str,
    trigger: Trigger,
}

/// How to detect that a limit was reached.
enum Trigger {
    /// Returns a counter of the times that the limit was hit.
    Hits(fn(&Sources) -> u64),
    /// Returns the queues that are currently full, by node name.
    Queues(fn(&Sources) -> Full),
    /// Returns descriptions of the current problems.
    Problems(fn(&Sources) -> Vec<String>),
}

type Full = Vec<(Arc<str>, FullQueues)>;

struct Sources {
    raft: RaftNode,
    metrics: Arc<Metrics>,
    peers: Arc<PeerPort>,
    broker: BrokerHandle,
    access: Arc<Access>,
    crls: Arc<CrlProblems>,
    certificates: Arc<Certificates>,
    backlogs: Arc<Backlogs>,
    disk: Disk,
    file_links: Arc<FileLinks>,
    homes: Arc<Homes>,
}

impl Sources {
    fn name_of(&self, node: u64) -> Arc<str> {
        let state = self.raft.state();
        let member = state.cluster().member(node);
        member.map_or_else(|| format!("node {node}").into(), |member| member.name.clone())
    }

    /// What is slow, if the node's health raises an alarm of this `kind`.
    fn slow(&self, kind: AlarmKind) -> Vec<String> {
        Vec::from_iter(self.homes.health_alarm().filter(|it| it.kind == kind).map(|it| it.detail))
    }

    fn full_sessions(&self) -> Full {
        let queues = self.broker.full_queues();
        if queues.count == 0 { Vec::new() } else { vec![(self.name_of(self.raft.id()), queues)] }
    }

    fn full_peers(&self) -> Full {
        let mut by_node = std::collections::BTreeMap::<_, FullQueues>::new();
        for (home, queues) in self.peers.full() {
            let primary = self.raft.state().cluster().primary_of(home);
            by_node.entry(self.name_of(primary)).or_default().join(&queues);
        }
        by_node.into_iter().collect()
    }
}

fn clock_skew(raft: &RaftNode) -> Vec<String> {
    let (own_ms, leader_ms) = (spanmq_clock::wall_ms(), spanmq_clock::timestamp_ms());
    let side = if own_ms > leader_ms { "ahead" } else { "behind" };
    let seconds = (own_ms.abs_diff(leader_ms) + 500) / 1_000;
    let is_skewed = seconds > CLOCK_SKEW_MAX_S && raft.lease_held() && !raft.is_leader();
    Vec::from_iter(is_skewed.then(|| format!("{seconds} s {side}")))
}

const LIMITS: &[Limit] = &[
    Limit {
        kind: AlarmKind::NodeSlow,
        message: health_message(AlarmKind::NodeSlow),
        trigger: Trigger::Problems(|of| of.slow(AlarmKind::NodeSlow)),
    },
    Limit {
        kind: AlarmKind::ClusterOverloaded,
        message: health_message(AlarmKind::ClusterOverloaded),
        trigger: Trigger::Problems(|of| of.slow(AlarmKind::ClusterOverloaded)),
    },
    Limit {
        kind: AlarmKind::MemberPathBroken,
        message: "the direct path to a member is broken, and its traffic takes a detour: fix the \
                  network or firewall between the two",
        trigger: Trigger::Problems(|of| crate::unreachable::broken_paths(&of.raft)),
    },
    Limit {
        kind: AlarmKind::DiskFilling,
        message: "the disk is filling up: at its reserve, messages that must be stored are refused",
        trigger: Trigger::Problems(|of| of.disk.warning()),
    },
    Limit {
        kind: AlarmKind::DiskReserveReached,
        message: "messages are refused, because this node's disk or those of its mirrors are close to \
                  their reserve: the alarm disk_filling names the largest queues",
        trigger: Trigger::Hits(|of| of.metrics.disk_refused.get()),
    },
    Limit {
        kind: AlarmKind::CrlUnusable,
        message: "a certificate revocation list is missing, ignored or outdated, and the last good one stays in use",
        trigger: Trigger::Problems(|of| of.crls.list()),
    },
    Limit {
        kind: AlarmKind::CertificateExpiring,
        message: "a certificate has expired or will within 30 days: renew it, and reload the node",
        trigger: Trigger::Problems(|of| of.certificates.expiring()),
    },
    Limit {
        kind: AlarmKind::SitesLockedOut,
        message: "invited sites or clusters trust a certificate that this cluster lacks: restore a backup \
                  from after the last rotation, or invite them again with --replace",
        trigger: Trigger::Problems(|_| crate::self_signed::locked_out()),
    },
    Limit {
        kind: AlarmKind::AuthServiceFailing,
        message: "an HTTP authentication, authorization or JWKS service is down, too slow or sends \
                  unusable responses: the log names the service and the cause",
        trigger: Trigger::Hits(|of| {
            of.access.services().iter().map(|kind| kind.failed + kind.busy).sum()
        }),
    },
    Limit {
        kind: AlarmKind::LoginsLenient,
        message: "logins are checked as leniently as before the upgrade: write these settings, to turn \
                  their checks on or to keep this",
        trigger: Trigger::Problems(|of| of.access.lenient_since_upgrade(&of.raft)),
    },
    Limit {
        kind: AlarmKind::SessionQueueFull,
        message: "queues of sessions are full, and messages are lost or refused: a client is offline or \
                  slow for too long, and its queue has reached a limit or the end of the node's room",
        trigger: Trigger::Queues(Sources::full_sessions),
    },
    Limit {
        kind: AlarmKind::SessionsLeftBehind,
        message: "clients leave sessions that nobody resumes: give them a fixed ID or a clean session",
        trigger: Trigger::Problems(|of| sessions::left_behind(&of.broker)),
    },
    Limit {
        kind: AlarmKind::SessionsEndedEarly,
        message: "sessions use up the memory, so those of long absent clients end before their expiry",
        trigger: Trigger::Hits(|of| of.metrics.sessions_ended_early.get()),
    },
    Limit {
        kind: AlarmKind::ControlCharacters,
        message: "clients send control characters, such as a line break: their messages with such a \
                  topic are refused, and such properties are removed",
        trigger: Trigger::Problems(|of| {
            let senders = of.broker.senders_of_control_characters();
            senders.iter().map(|id| format!("{:?}", shortened(id))).collect()
        }),
    },
    Limit {
        kind: AlarmKind::BacklogEnding,
        message: "backlogs will lose or refuse messages unless their receivers catch up",
        trigger: Trigger::Problems(|of| of.backlogs.ending()),
    },
    Limit {
        kind: AlarmKind::MessagesLost,
        message: "acknowledged messages were lost, and the log says how many",
        trigger: Trigger::Problems(|of| of.backlogs.lost()),
    },
    Limit {
        kind: AlarmKind::RetainedFull,
        message: "retained messages are refused: see retainer.max_payload_size and \
                  retainer.backend, or for topics above 1 KiB limits.memory_bytes",
        trigger: Trigger::Hits(|of| of.metrics.retained_refused.get()),
    },
    Limit {
        kind: AlarmKind::PeerQueueFull,
        message: "messages for another member are refused: it has been unreachable for too long, \
                  or limits.peer_spool_bytes is too small",
        trigger: Trigger::Hits(|of| of.peers.refused()),
    },
    Limit {
        kind: AlarmKind::PeerSessionsFull,
        message: "sessions of another member lose their oldest messages: it has been unreachable for \
                  longer than this node's room or limits.peer_spool_bytes allows",
        trigger: Trigger::Queues(Sources::full_peers),
    },
    Limit {
        kind: AlarmKind::ConnectionsFull,
        message: "connections are refused: see limits.max_connections, pending_connections, \
                  connections_per_address and the listeners' max_connections",
        trigger: Trigger::Hits(|of| {
            let metrics = &of.metrics;
            metrics.refused_total.get()
                + metrics.refused_pending.get()
                + metrics.refused_address.get()
        }),
    },
    Limit {
        kind: AlarmKind::WorkerInboxFull,
        message: "the node has more messages to route than its cores can handle",
        trigger: Trigger::Hits(|of| of.metrics.worker_inbox_full.get()),
    },
    Limit {
        kind: AlarmKind::MemoryHigh,
        message: "memory is above limits.memory_high_percent: publishes are refused, and so are \
                  clients without queued messages",
        // The counter grows with each memory sample above the threshold.
        trigger: Trigger::Hits(|of| of.broker.looks_above_memory_mark()),
    },
    Limit {
        kind: AlarmKind::DataFolderRestored,
        message: "the node started from an old copy of its data folder: it catches up from the other \
                  members, but sessions without copies are back at that older state",
        trigger: Trigger::Hits(|of| of.raft.was_restored().into()),
    },
    Limit {
        kind: AlarmKind::LinkFile,
        message: "changes to the links in this node's configuration file are not in force",
        trigger: Trigger::Problems(|of| of.file_links.problems(&of.raft)),
    },
    Limit {
        kind: AlarmKind::ClockSkew,
        message: "this node's wall clock differs from the leader's: run NTP on all members",
        trigger: Trigger::Problems(|of| clock_skew(&of.raft)),
    },
    Limit {
        kind: AlarmKind::PartRestarted,
        message: "a part of the node panicked and was started again: please report what the log \
                  says above `panicked`",
        trigger: Trigger::Hits(|_| spanmq_supervisor::restarts()),
    },
];

/// The state of one alarm: when its limit was last hit, and whether it is active.
#[derive(Debug, Default, Clone)]
struct Watch {
    hits: u64,
    last: Option<Instant>,
    is_active: bool,
    /// The details, such as client IDs, in the alarm's text, and when they were last updated.
    reported: Option<(String, Instant)>,
}

#[derive(Debug, PartialEq, Eq)]
enum Change {
    Raise,
    /// The alarm stays active, but its text has changed.
    Renew,
    End,
}

impl Watch {
    fn check(&mut self, now: Instant, hits: u64) -> Option<Change> {
        if hits > self.hits {
            self.hits = hits;
            self.last = Some(now);
        }
        let is_quiet =
            self.last.is_none_or(|last| now.saturating_duration_since(last) >= CLEAR_AFTER);
        match (self.is_active, is_quiet) {
            (false, false) => Some(Change::Raise),
            (true, true) => Some(Change::End),
            _ => None,
        }
    }

    fn check_names(&mut self, now: Instant, names: &str) -> Option<Change> {
        let needs_update = self.reported.as_ref().is_none_or(|(reported, at)| {
            reported != names && now.saturating_duration_since(*at) >= RENEW_INTERVAL
        });
        match (self.is_active, names.is_empty()) {
            (true, true) => Some(Change::End),
            (false, false) => Some(Change::Raise),
            (true, false) if needs_update => Some(Change::Renew),
            _ => None,
        }
    }
}

/// Starts the task that raises and clears the alarms until the node stops.
pub(crate) fn watch(
    port: &ApiPort,
    peers: Arc<PeerPort>,
    crls: Arc<CrlProblems>,
    supervisor: &Supervisor,
) {
    let (raft, broker) = (port.raft.clone(), port.broker.clone());
    let (access, disk, homes) = (port.access.clone(), port.disk.clone(), port.homes.clone());
    let (metrics, certificates) = (broker.metrics(), port.certificates.clone());
    let sources = Sources {
        raft: raft.clone(),
        metrics,
        peers,
        broker,
        access,
        crls,
        certificates,
        backlogs: port.backlogs.clone(),
        disk,
        file_links: port.file_links.clone(),
        homes,
    };
    let sources = Arc::new(sources);
    supervisor.spawn("alarms", move || monitor(raft.clone(), sources.clone()));
}

async fn monitor(raft: RaftNode, sources: Arc<Sources>) {
    // The first check clears alarms left by a previous run, unless their cause persists.
    let watches = LIMITS.iter().map(|limit| {
        let state = raft.state();
        let mut standing = state.alarms().standing();
        let is_active = standing.any(|of| of.node == raft.id() && &*of.name == limit.kind.name());
        Watch { is_active, ..Watch::default() }
    });
    let mut watches = Vec::from_iter(watches);
    loop {
        next_tick(PERIOD).await;
        for (limit, watch) in LIMITS.iter().zip(&mut watches) {
            let now = Instant::now();
            let (full, names) = match limit.trigger {
                Trigger::Hits(_) => Default::default(),
                Trigger::Queues(queues) => {
                    let full = queues(&sources);
                    let names = named(&full);
                    (full, names)
                }
                Trigger::Problems(problems) => (Full::new(), bracketed(&problems(&sources))),
            };
            let change = match limit.trigger {
                Trigger::Hits(hits) => watch.check(now, hits(&sources)),
                Trigger::Queues(_) | Trigger::Problems(_) => watch.check_names(now, &names),
            };
            let Some(change) = change else { continue };
            let command = command(limit, &change, &full, &names, raft.id());
            // Change `is_active` only if Raft commits the alarm; else the next check retries.
            let proposed = raft.propose(vec![Command::Alarm(command)]).await;
            if matches!(proposed, Ok(_) | Err(ProposeError::NotVisible)) {
                watch.is_active = change != Change::End;
                match change {
                    Change::Raise => {
                        tracing::warn!(alarm = limit.kind.name(), "{}{names}", limit.message);
                    }
                    Change::Renew => {}
                    Change::End => tracing::info!(alarm = limit.kind.name(), "alarm cleared"),
                }
                watch.reported = Some((names, now));
            }
        }
    }
}

/// Formats the sessions with full queues as a suffix for an alarm message: ` ("a", "b" and 3 more
/// on n1@host)`.
fn named(full: &Full) -> String {
    let of_node = |(node, queues): &(Arc<str>, FullQueues)| {
        let names: Vec<_> =
            queues.names.iter().map(|name| format!("{:?}", shortened(name))).collect();
        let more = match queues.count.saturating_sub(names.len()) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        format!("{}{more} on {node}", names.join(", "))
    };
    bracketed(&Vec::from_iter(full.iter().map(of_node)))
}

fn bracketed(parts: &[String]) -> String {
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join("; ")) }
}

/// Truncates a client ID for display; IDs can be up to 64 KiB long.
fn shortened(name: &str) -> String {
    let mut short: String = name.chars().take(NAME_CHARS_MAX).collect();
    if short.len() < name.len() {
        short.push('…');
    }
    short
}

fn command(limit: &Limit, change: &Change, full: &Full, names: &str, node: u64) -> AlarmCommand {
    let at_ms = spanmq_clock::wall_ms();
    let name: Arc<str> = limit.kind.name().into();
    match change {
        Change::Raise | Change::Renew => {
            let mut details = serde_json::json!({ "resource_id": &*name, "reason": "limit" });
            if !full.is_empty() {
                let queues = full.iter().map(|(node, queues)| {
                    let names: Vec<_> = queues.names.iter().map(|name| shortened(name)).collect();
                    serde_json::json!({ "node": node, "sessions": names, "count": queues.count })
                });
                details["queues"] = queues.collect();
            }
            let message = format!("{}{names}", limit.message).into();
            let details = details.to_string().into();
            AlarmCommand::Activate { name, node, message, details, at_ms }
        }
        Change::End => AlarmCommand::Deactivate { name, node, at_ms },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_is_raised_when_a_limit_is_hit_and_cleared_a_minute_after_the_last_hit() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut watch = Watch::default();
        assert_eq!(watch.check(at(0), 0), None);
        assert_eq!(watch.check(at(1), 3), Some(Change::Raise));
        // `is_active` is still false, as after a failed Raft proposal, so the raise is repeated.
        assert_eq!(watch.check(at(2), 3), Some(Change::Raise));
        watch.is_active = true;
        assert_eq!(watch.check(at(50), 4), None);
        assert_eq!(watch.check(at(109), 4), None);
        assert_eq!(watch.check(at(110), 4), Some(Change::End));
        watch.is_active = false;
        assert_eq!(watch.check(at(111), 4), None);
    }

    #[test]
    fn full_queue_alarm_lists_the_queues_and_clears_when_they_drain() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let full = |count: usize| {
            let mut queues = FullQueues::default();
            (0..count).for_each(|n| queues.add(format!("s{n:04}").into()));
            vec![(Arc::from("n1@h"), queues)]
        };
        let mut watch = Watch::default();
        assert_eq!(watch.check_names(at(0), &named(&Full::new())), None);
        assert_eq!(watch.check_names(at(1), &named(&full(2))), Some(Change::Raise));
        (watch.is_active, watch.reported) = (true, Some((named(&full(2)), at(1))));
        assert_eq!(watch.check_names(at(2), &named(&full(3))), None, "updates are rate-limited");
        assert_eq!(watch.check_names(at(11), &named(&full(2))), None);
        assert_eq!(watch.check_names(at(11), &named(&full(3))), Some(Change::Renew));
        assert_eq!(watch.check_names(at(12), &named(&Full::new())), Some(Change::End));
        assert_eq!(named(&full(2)), r#" ("s0000", "s0001" on n1@h)"#);
        assert!(named(&full(5_000)).ends_with(r#""s0009" and 4990 more on n1@h)"#));
        let long = vec![(Arc::from("n1@h"), {
            let mut queues = FullQueues::default();
            queues.add("x".repeat(60_000).into());
            queues
        })];
        assert!(named(&long).len() < 100);
    }

    #[test]
    fn alarm_left_by_a_previous_run_is_cleared() {
        let mut watch = Watch { is_active: true, ..Watch::default() };
        assert_eq!(watch.check(Instant::now(), 0), Some(Change::End));
    }
}
