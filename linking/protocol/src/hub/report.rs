//! What a site tells its hub about itself, and when. Reports are JSON, and each side ignores the
//! fields that it does not know.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::config::{SiteDirection, SiteTopics};

/// The pause before a report of a large change, and of a small one. Reports cost a site's bandwidth.
const PAUSES: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(300));
/// Limits on what a hub keeps of a report.
const ALARMS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 64;

/// The backlog of a site's link to its hub, summed over the site's nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteBacklog {
    pub messages: u64,
    pub bytes: u64,
    /// The age of the oldest message that the site has buffered for its hub.
    pub lag_ms: u64,
}

impl SiteBacklog {
    pub fn plus(self, other: Self) -> Self {
        Self {
            messages: self.messages + other.messages,
            bytes: self.bytes + other.bytes,
            lag_ms: self.lag_ms.max(other.lag_ms),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteHealth {
    pub version: String,
    /// The kinds of active alarms. Link names and messages stay at the site.
    pub alarms: Vec<String>,
    /// Messages for the hub that were given up since the site's nodes started.
    pub dropped: u64,
    /// The used bytes and the limit of the link's volume cap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<(u64, u64)>,
}

impl SiteHealth {
    /// Removes what a site of any version would not send, because a hub does not trust its sites.
    #[must_use]
    pub fn checked(mut self) -> Self {
        let is_word = |text: &String| {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-+".contains(&byte);
            text.len() <= WORD_BYTES_MAX && text.bytes().all(is_plain)
        };
        self.alarms = self.alarms.into_iter().filter(is_word).take(ALARMS_MAX).collect();
        Self { version: Some(self.version).filter(is_word).unwrap_or_default(), ..self }
    }

    /// The used volume in twentieths of the cap, and the cap. Smaller changes need no report.
    fn volume_step(&self) -> Option<(u64, u64)> {
        self.volume.map(|(used, limit)| (used.saturating_mul(20) / limit.max(1), limit))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteReport {
    #[serde(flatten)]
    pub backlog: SiteBacklog,
    pub on_demand: bool,
    pub health: SiteHealth,
    /// The hub's last edit of the site's topics that the site has applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edited_ms: Option<u64>,
    /// The link's `mqtt.ceiling`. A change of it restarts the connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceiling: Option<SiteTopics>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unapproved: Option<Unapproved>,
}

/// An edit that a site has applied except for these directions, which await its operator's approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unapproved {
    pub edited_ms: u64,
    pub directions: Vec<SiteDirection>,
}

impl SiteReport {
    /// How long after `last` this report is worth sending, if at all.
    fn pause_after(&self, last: &Self) -> Option<Duration> {
        let is_large = |now: u64, before: u64| now.abs_diff(before) > before / 10;
        let of_backlog = match (self.backlog.messages, last.backlog.messages) {
            (0, 0) => None,
            (0, _) => Some(Duration::ZERO),
            (now, before) => Some(if is_large(now, before) { PAUSES.0 } else { PAUSES.1 }),
        };
        let (now, before) = (&self.health, &last.health);
        let has_news = now.alarms != before.alarms || now.volume_step() != before.volume_step();
        let of_health = match has_news || is_large(now.dropped, before.dropped) {
            true => Some(PAUSES.0),
            false => (now.dropped != before.dropped).then_some(PAUSES.1),
        };
        let is_edited = self.edited_ms != last.edited_ms || self.unapproved != last.unapproved;
        let of_edit = is_edited.then_some(Duration::ZERO);
        of_backlog.into_iter().chain(of_health).chain(of_edit).min()
    }
}

/// Decides when a site sends a report on one connection.
#[derive(Debug, Default)]
pub struct Reporting {
    last: Option<(Instant, SiteReport)>,
}

impl Reporting {
    /// Whether the site should send `report` now. An idle site sends only its first.
    pub fn is_due(&mut self, now: Instant, report: &SiteReport) -> bool {
        let is_due = self.last.as_ref().is_none_or(|(at, last)| {
            report.pause_after(last).is_some_and(|pause| now >= *at + pause)
        });
        if is_due {
            self.last = Some((now, report.clone()));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of reports in a minute. `state` gives the backlog, drops and volume at each second.
    fn reports(state: fn(u64) -> [u64; 3]) -> usize {
        let (start, mut reporting) = (Instant::now(), Reporting::default());
        let is_due = |second: &u64| {
            let [messages, dropped, used] = state(*second);
            let report = SiteReport {
                backlog: SiteBacklog { messages, ..Default::default() },
                health: SiteHealth {
                    dropped,
                    volume: Some((used, 1_000_000)),
                    ..Default::default()
                },
                ..Default::default()
            };
            reporting.is_due(start + Duration::from_secs(*second), &report)
        };
        (0..60).filter(is_due).count()
    }

    #[test]
    fn site_reports_a_steady_state_once_and_a_large_change_every_ten_seconds() {
        assert_eq!([reports(|_| [0; 3]), reports(|_| [500; 3])], [1, 1]);
        assert_eq!([reports(|it| [it * 100, 0, 0]), reports(|it| [0, it * 100, 0])], [6, 6]);
        assert_eq!([reports(|it| [0, 1_000 + it, 0]), reports(|it| [0, 0, it * 50])], [1, 1]);
        assert_eq!(reports(|it| [0, 0, it * 2_000]), 3);
    }

    #[test]
    fn hub_keeps_only_a_few_plain_words_of_a_report() {
        let long = "x".repeat(65);
        let alarms = ["<b>", &long].into_iter().chain(["disk_full"; 99]).map(Into::into);
        let health =
            SiteHealth { version: "1\n2".into(), alarms: alarms.collect(), ..Default::default() };
        let SiteHealth { version, alarms, .. } = health.checked();
        assert!(version.is_empty() && alarms == ["disk_full"; ALARMS_MAX]);
    }
}
