//! Remembers which denials were logged for a connection.

/// Maximum number of denied topics and filters logged per connection; the rest are only counted.
const LOGGED_MAX: usize = 16;

/// The denials already logged for a connection. Each topic is logged once for publishing and once
/// for subscribing.
#[derive(Debug, Default)]
pub(super) struct LoggedDenials(pub(super) Vec<(bool, Box<str>)>);

impl LoggedDenials {
    pub(super) fn is_due(&self, is_publish: bool, topic: &str) -> bool {
        let is_known = |(of, known): &(bool, Box<str>)| (*of, &**known) == (is_publish, topic);
        self.0.len() < LOGGED_MAX && !self.0.iter().any(is_known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_are_logged_once_per_topic_and_action_up_to_a_limit() {
        let mut logged_denials = LoggedDenials::default();
        assert!(logged_denials.is_due(true, "a"));
        logged_denials.0.push((true, "a".into()));
        assert!(!logged_denials.is_due(true, "a"));
        assert!(logged_denials.is_due(false, "a") && logged_denials.is_due(true, "b"));
        logged_denials.0.extend((1..LOGGED_MAX).map(|number| (true, number.to_string().into())));
        assert!(!logged_denials.is_due(true, "b"));
    }
}
