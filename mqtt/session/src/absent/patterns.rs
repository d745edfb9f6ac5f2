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
/// Maximum length of a pattern's prefix.
const PREFIX_BYTES_MAX: usize = 64;
/// A number with fewer digits is taken for a counter.
const NUMBER_DIGITS_MIN: usize = 8;
/// A shorter mix of letters and digits is taken for a name.
const MIXED_CHARS_MIN: usize = 12;
/// Maximum number of groups. A frequent prefix is among the first ones that a scan meets.
const GROUPS_MAX: usize = 4_096;
/// Maximum number of patterns that are reported.
const REPORTED_MAX: usize = 5;

/// Similar client IDs, most of which were used only once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    /// What these IDs have before their random part; it may be empty.
    pub prefix: String,
    /// One of them.
    pub example: Arc<str>,
    /// The number of sessions that they have left behind.
    pub sessions: usize,
}

/// Groups the sessions of a node by what precedes the random part of their client IDs.
#[derive(Debug, Default)]
pub struct Patterns(BTreeMap<String, Group>);

#[derive(Debug, Default)]
struct Group {
    /// The number of clients that have come back with the same ID, as the devices of a fleet do.
    returned: usize,
    left: usize,
    /// One ID that was left behind.
    example: Option<Arc<str>>,
}

impl Patterns {
    /// Adds one session.
    pub fn add(&mut self, session: &SessionFacts) {
        let has_returned = session.has_returned == Some(true);
        let away_min = if session.has_returned.is_some() { AWAY_MIN } else { RECOVERED_AWAY_MIN };
        if !has_returned && session.away.is_none_or(|away| away < away_min) {
            return;
        }
        let id = &session.client_id;
        let Some(start) = random_part(id) else { return };
        let prefix = &id[..id.floor_char_boundary(start.min(PREFIX_BYTES_MAX))];
        if self.0.len() < GROUPS_MAX && !self.0.contains_key(prefix) {
            self.0.insert(prefix.to_owned(), Group::default());
        }
        let Some(group) = self.0.get_mut(prefix) else { return };
        if has_returned {
            return group.returned += 1;
        }
        group.left += 1;
        group.example.get_or_insert_with(|| id.clone());
    }

    /// The patterns with the most sessions, largest first.
    #[must_use]
    pub fn found(self) -> Vec<Pattern> {
        let groups = self.0.into_iter().filter(|(_, it)| it.left >= SESSIONS_MIN.max(it.returned));
        let mut found = Vec::from_iter(groups.filter_map(|(prefix, group)| {
            Some(Pattern { prefix, example: group.example?, sessions: group.left })
        }));
        found.sort_by_key(|it| Reverse(it.sessions));
        found.truncate(REPORTED_MAX);
        found
    }
}

/// The position of the first part of a client ID that looks generated, if it has one.
fn random_part(client_id: &str) -> Option<usize> {
    let is_number = |text: &[u8], is_digit: fn(&u8) -> bool| {
        text.len() >= NUMBER_DIGITS_MIN && text.iter().all(is_digit) && !text.starts_with(b"000")
    };
    let class = |it: u8| (it.is_ascii_digit(), it.is_ascii_uppercase());
    let mut start = 0;
    for word in client_id.as_bytes().split(|it| !it.is_ascii_alphanumeric()) {
        let letters = word.iter().take_while(|it| it.is_ascii_alphabetic()).count();
        let changes = word.windows(2).filter(|it| class(it[0]) != class(it[1])).count();
        if is_number(word, u8::is_ascii_hexdigit)
            || word.len() >= MIXED_CHARS_MIN && changes >= word.len() / 3
        {
            return Some(start);
        }
        if is_number(&word[letters..], u8::is_ascii_digit) {
            return Some(start + letters);
        }
        start += word.len() + 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds `count` sessions whose IDs are `prefix` and a scattered hexadecimal number.
    fn add(to: &mut Patterns, prefix: &str, count: u32, hours: u64, has_returned: Option<bool>) {
        for n in 1..=count {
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
    fn recovered_sessions_count_after_a_week() {
        let mut all = Patterns::default();
        add(&mut all, "x-ä", 100, 7 * 24, None);
        assert_eq!(found(all), [("x-ä".to_owned(), 100)]);
    }

    #[test]
    fn names_and_counters_have_no_random_part() {
        for (id, prefix) in [
            ("sensor-0109", None),
            ("sensor-00000109", None),
            ("d29", None),
            ("TemperatureSensorKitchen", None),
            ("paho1736480000123", Some("paho")),
            ("auto-3F2504E0-4F89-11D3-9A0C-0305E82C3301", Some("auto-")),
            ("f47ac10b-58cc-4372-a567-0e02b2c3d479", Some("")),
            ("Xk3fQz9LmP2aRt7VbN4cYw", Some("")),
        ] {
            assert_eq!(random_part(id).map(|start| &id[..start]), prefix, "{id}");
        }
    }
}
