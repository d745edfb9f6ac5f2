//! Finds the clients that make up a new ID for each connection, by the sessions that they leave behind.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::SessionFacts;

/// A pattern is reported from this many sessions that were left behind.
const SESSIONS_MIN: usize = 100;
/// A session counts as left behind if its only connection ended this long ago.
const AWAY_MIN: Duration = Duration::from_hours(1);
/// The same for a recovered session, whose earlier connections are unknown.
const RECOVERED_AWAY_MIN: Duration = Duration::from_hours(7 * 24);
/// Client IDs are grouped by at most this many leading letters.
const STEM_LETTERS: usize = 6;
/// Maximum number of groups. A frequent stem is among the first ones that a scan meets.
const GROUPS_MAX: usize = 4_096;
/// Maximum number of patterns that are reported.
const REPORTED_MAX: usize = 5;

/// Similar client IDs, most of which were used only once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    /// The beginning that all these IDs share; it may be empty.
    pub prefix: String,
    /// One of them.
    pub example: Arc<str>,
    /// The number of sessions that they have left behind.
    pub sessions: usize,
}

/// Groups the sessions of a node by the beginning of their client IDs.
#[derive(Debug, Default)]
pub struct Patterns(BTreeMap<String, Group>);

#[derive(Debug, Default)]
struct Group {
    /// The number of clients that have come back with the same ID, as the devices of a fleet do.
    returned: usize,
    left: usize,
    /// One ID that was left behind, and the length of the prefix that it shares with the others.
    example: Option<(Arc<str>, usize)>,
}

impl Patterns {
    /// Adds one session.
    pub fn add(&mut self, session: &SessionFacts) {
        let has_returned = session.has_returned == Some(true);
        let away_min = if session.has_returned.is_some() { AWAY_MIN } else { RECOVERED_AWAY_MIN };
        if !has_returned && session.away.is_none_or(|away| away < away_min) {
            return;
        }
        let (id, stem) = (&session.client_id, stem(&session.client_id));
        if self.0.len() < GROUPS_MAX && !self.0.contains_key(stem) {
            self.0.insert(stem.to_owned(), Group::default());
        }
        let Some(group) = self.0.get_mut(stem) else { return };
        if has_returned {
            return group.returned += 1;
        }
        group.left += 1;
        let (example, shared) = group.example.get_or_insert_with(|| (id.clone(), id.len()));
        *shared = example.bytes().zip(id.bytes()).take(*shared).take_while(|(a, b)| a == b).count();
    }

    /// The patterns with the most sessions, largest first.
    #[must_use]
    pub fn found(self) -> Vec<Pattern> {
        let groups = self.0.into_values().filter(|it| it.left >= SESSIONS_MIN.max(it.returned));
        let mut found = Vec::from_iter(groups.filter_map(|group| {
            let (example, shared) = group.example?;
            let prefix = example[..example.floor_char_boundary(shared)].to_owned();
            Some(Pattern { prefix, example, sessions: group.left })
        }));
        found.sort_by_key(|it| Reverse(it.sessions));
        found.truncate(REPORTED_MAX);
        found
    }
}

/// The leading letters of a client ID, unless they may be the start of a random number.
fn stem(client_id: &str) -> &str {
    let letters = client_id.bytes().take(STEM_LETTERS).take_while(u8::is_ascii_alphabetic).count();
    let stem = &client_id[..letters];
    if stem.bytes().all(|it| it.is_ascii_hexdigit()) { "" } else { stem }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds `count` sessions whose IDs are `prefix` and a scattered hexadecimal number.
    fn add(to: &mut Patterns, prefix: &str, count: u32, hours: u64, has_returned: Option<bool>) {
        for n in 0..count {
            to.add(&SessionFacts {
                client_id: format!("{prefix}{:08x}", n.wrapping_mul(0x9E37_79B9)).into(),
                away: Some(Duration::from_hours(hours)),
                has_returned,
                ..SessionFacts::default()
            });
        }
    }

    fn found(patterns: Patterns) -> Vec<(String, usize)> {
        patterns.found().into_iter().map(|it| (it.prefix, it.sessions)).collect()
    }

    #[test]
    fn ids_that_are_used_once_are_named_by_their_common_prefix() {
        let mut all = Patterns::default();
        for (prefix, count) in [("mqttjs_", 300), ("ESP8266Client-", 200), ("", 100), ("few-", 99)]
        {
            add(&mut all, prefix, count, 1, Some(false));
        }
        let expected = [("mqttjs_", 300), ("ESP8266Client-", 200), ("", 100)];
        assert_eq!(found(all), expected.map(|(prefix, count)| (prefix.to_owned(), count)));
    }

    #[test]
    fn fleet_that_is_switched_off_is_no_pattern() {
        let mut all = Patterns::default();
        add(&mut all, "truck-", 500, 60, Some(true));
        add(&mut all, "truck-", 200, 60, Some(false));
        add(&mut all, "meter-", 500, 60, None);
        add(&mut all, "phone-", 500, 0, Some(false));
        assert_eq!(found(all), []);
    }

    #[test]
    fn recovered_sessions_count_after_a_week_and_a_prefix_ends_between_characters() {
        let mut all = Patterns::default();
        add(&mut all, "x-ä", 50, 7 * 24, None);
        add(&mut all, "x-ö", 50, 7 * 24, None);
        assert_eq!(found(all), [("x-".to_owned(), 100)]);
    }
}
