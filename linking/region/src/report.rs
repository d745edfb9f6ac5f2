//! What a link's status says about its `region` settings.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spanmq_link_protocol::config::{LinkConfig, Region};
use spanmq_link_protocol::crossing::receives;
use spanmq_link_protocol::reason::{Reason, ReasonWord};

/// How long regions may not work without an alarm. It leaves time to edit the second half of a link.
const ALARM_AFTER: Duration = Duration::from_secs(60);

/// What this node knows about the other region.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum Partner {
    /// No attempt has ended yet.
    #[default]
    Connecting,
    /// It has answered with these settings.
    Answering(Region),
    Unsupported,
    Unreachable(Reason),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegionState {
    #[default]
    Connecting,
    Active,
    /// The halves differ, so only what both have takes effect.
    Mismatch,
    Unsupported,
    Interrupted,
}

/// `region_status` in the status of a link, as its runner sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RegionReport {
    pub state: RegionState,
    /// How long the oldest claim or login has waited for the other region. If none waits, how long
    /// the last one took, for 10 s.
    pub lag_ms: u64,
    /// The number of claims and logins that wait.
    pub pending: u64,
    /// The number of changes that did not fit into a queue, and were left to a scan.
    pub overflows: u64,
    /// Present if this cluster copies the logins of the link's remote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logins: Option<CopyReport>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyReport {
    /// The number of copied users, rule sets and bans.
    pub copies: u64,
    /// The time since the last complete comparison with the source. Absent before the first.
    pub compared_ago_ms: Option<u64>,
    /// The number of local records that hide one of the source.
    pub conflicts: u64,
    /// The first of them, such as `user ann`.
    pub conflict_names: Vec<String>,
}

impl Partner {
    #[must_use]
    pub fn state(&self, ours: &Region) -> RegionState {
        match self {
            Self::Connecting => RegionState::Connecting,
            Self::Answering(theirs) if theirs == ours => RegionState::Active,
            Self::Answering(_) => RegionState::Mismatch,
            Self::Unsupported => RegionState::Unsupported,
            Self::Unreachable(_) => RegionState::Interrupted,
        }
    }

    /// Whether the link is a plain one for this client, so that its claims are not sent.
    #[must_use]
    pub fn ignores(&self, client_id: &str) -> bool {
        match self {
            Self::Answering(theirs) => !theirs.selects(client_id),
            Self::Unsupported => true,
            Self::Connecting | Self::Unreachable(_) => false,
        }
    }

    #[must_use]
    pub fn warning(&self, ours: &Region) -> Option<Reason> {
        match self {
            Self::Connecting => None,
            Self::Answering(theirs) => {
                Some(Reason::with_detail(ReasonWord::RegionMismatch, &difference(ours, theirs)?))
            }
            Self::Unsupported => Some(ReasonWord::RegionUnsupported.into()),
            Self::Unreachable(why) => {
                Some(Reason::with_detail(ReasonWord::RegionInterrupted, &why.to_string()))
            }
        }
    }
}

/// Decides when a link's `region` settings have failed for long enough to raise an alarm.
#[derive(Debug, Default)]
pub struct RegionAlarm {
    since: Option<Instant>,
}

impl RegionAlarm {
    /// The cause of the alarm, given the present `problems`. A refused source never heals by itself, so
    /// it counts at once. An interruption does not count while the link `is_down`, which has its own alarm.
    pub fn check(
        &mut self,
        now: Instant,
        mut problems: Vec<Reason>,
        is_down: bool,
    ) -> Option<Reason> {
        problems.retain(|it| !is_down || it.word != ReasonWord::RegionInterrupted);
        self.since = (!problems.is_empty()).then(|| self.since.unwrap_or(now));
        let has_lasted = now.saturating_duration_since(self.since?) >= ALARM_AFTER;
        let refusal = problems.iter().find(|it| it.word == ReasonWord::LoginSourceRefused);
        refusal.or(problems.first().filter(|_| has_lasted)).cloned()
    }
}

/// Finds a status topic that a link does not sync. The will of a client that has left is dropped, so
/// only retained sync replaces its status here.
#[derive(Debug, Default)]
pub struct UnsyncedStatus {
    topic: Option<Arc<str>>,
}

impl UnsyncedStatus {
    /// Notes the will topic of a selected client. It counts as a status only once it has a retained value.
    pub fn note(
        &mut self,
        link: &LinkConfig,
        topic: &Arc<str>,
        is_retained: impl Fn(&str) -> bool,
    ) {
        let is_synced = link.syncs_retained() && receives(link, topic);
        if !is_synced && !self.topic.as_deref().is_some_and(is_retained) {
            self.topic = Some(topic.clone());
        }
    }

    pub fn warning(&self, is_retained: impl Fn(&str) -> bool) -> Option<Reason> {
        let topic = self.topic.as_deref().filter(|it| is_retained(it))?;
        Some(Reason::with_detail(ReasonWord::StatusNotSynced, topic))
    }
}

fn difference(ours: &Region, theirs: &Region) -> Option<String> {
    let source = |it: &Region| it.logins_from.clone().unwrap_or_else(|| "not set".into());
    if !theirs.is_set() {
        Some("the remote's half has no region settings".into())
    } else if ours.logins_from != theirs.logins_from {
        Some(format!("logins_from is {} here and {} at the remote", source(ours), source(theirs)))
    } else {
        let (ours, theirs) = (&ours.clients, &theirs.clients);
        (ours != theirs).then(|| format!("clients is {ours:?} here and {theirs:?} at the remote"))
    }
}

impl CopyReport {
    /// Describes the access record with this name.
    #[must_use]
    pub fn describe(name: &str) -> String {
        let kinds = [
            ("mqtt/", "user "),
            ("built_in_database/users/", "rules of user "),
            ("built_in_database/clients/", "rules of client "),
            ("built_in_database/all", "rules of all clients"),
            ("rules", "the cluster's rules"),
        ];
        let found =
            kinds.iter().find_map(|(it, kind)| Some([kind, name.strip_prefix(it)?].concat()));
        found.unwrap_or_else(|| name.replacen("ban/", "ban of ", 1).replacen('/', " ", 1))
    }
}

#[cfg(test)]
mod tests {
    use spanmq_link_protocol::config::{ParseContext, parse_stored};

    use super::*;

    #[test]
    fn mismatch_names_the_key_and_leaves_the_other_one_working() {
        let ours = Region { clients: vec!["truck-".into()], logins_from: Some("us".into()) };
        let partner = Partner::Answering(Region { logins_from: None, ..ours.clone() });
        assert_eq!(partner.state(&ours), RegionState::Mismatch);
        assert!(!partner.ignores("truck-1") && partner.ignores("van-1"));
        let detail = partner.warning(&ours).unwrap().detail.unwrap();
        assert_eq!(&*detail, "logins_from is us here and not set at the remote");
        assert!(Partner::Answering(Region::default()).ignores("truck-1"));
        assert_eq!(Partner::Answering(ours.clone()).warning(&ours), None);
    }

    #[test]
    fn alarm_is_raised_after_a_minute_and_at_once_for_a_refused_source() {
        use ReasonWord::{LoginSourceRefused, RegionInterrupted, RegionMismatch};
        let (t0, mut alarm) = (Instant::now(), RegionAlarm::default());
        let mut check = |after_s, words: &[ReasonWord], is_down| {
            let problems = words.iter().map(|it| Reason::from(*it)).collect();
            alarm.check(t0 + Duration::from_secs(after_s), problems, is_down).map(|it| it.word)
        };
        assert_eq!(check(0, &[RegionMismatch], false), None);
        assert_eq!(check(59, &[RegionInterrupted], false), None);
        assert_eq!(check(60, &[RegionInterrupted], false), Some(RegionInterrupted));
        assert_eq!(check(61, &[RegionMismatch], true), Some(RegionMismatch));
        assert_eq!(check(62, &[RegionInterrupted], true), None);
        assert_eq!(check(63, &[RegionMismatch], false), None);
        assert_eq!(
            check(64, &[RegionMismatch, LoginSourceRefused], false),
            Some(LoginSourceRefused)
        );
        assert_eq!(check(200, &[], false), None);
    }

    #[test]
    fn retained_will_topic_is_reported_unless_the_link_syncs_it() {
        let reported = |retained: &str, wills: &[&str]| {
            let link = serde_json::json!({
                "name": "eu", "server": "localhost:1883", "topics": ["fleet/#"], "retained": retained,
            });
            let link = parse_stored(&link, ParseContext { local_cluster: "us" }).unwrap();
            let (mut status, is_retained) =
                (UnsyncedStatus::default(), |it: &str| it.ends_with("status"));
            wills.iter().for_each(|it| status.note(&link, &Arc::from(*it), is_retained));
            status.warning(is_retained).and_then(|it| Some(it.detail?.to_string()))
        };
        assert_eq!(reported("sync", &["fleet/status", "local/event"]), None);
        assert_eq!(reported("off", &["fleet/status"]).unwrap(), "fleet/status");
        assert_eq!(
            reported("sync", &["a/event", "local/status", "b/event"]).unwrap(),
            "local/status"
        );
    }

    #[test]
    fn conflicts_are_described_in_words() {
        let described = ["mqtt/a/b", "ban/clientid/a/b", "rules"].map(CopyReport::describe);
        assert_eq!(described, ["user a/b", "ban of clientid a/b", "the cluster's rules"]);
    }
}
