//! How long sessions last where the operator has set no limit (decision 92).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::SessionExpiry;

const HOUR_S: u32 = 60 * 60;
/// The default lifetime of sessions and of their messages, in seconds.
pub const DEFAULT_LIFETIME_S: u32 = 30 * 24 * HOUR_S;
/// The assured lifetime of a session, unless a limit is written. It was the default maximum of 0.5.0.
const ASSURED_S: u32 = 7 * 24 * HOUR_S;
/// The same for MQTT 3.1.1.
const ASSURED_IMPLIED_S: u32 = 2 * HOUR_S;

/// The lifetimes in the node's configuration, in seconds. `None` stands for a default, which exempts
/// sites and gives way when the node's room ends. A written value does neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenLifetimes {
    /// `limits.session_expiry`.
    pub session_s: Option<u32>,
    /// `mqtt.session_expiry_interval`.
    pub implied_session_s: Option<u32>,
    /// `limits.message_expiry`.
    pub message_s: Option<u32>,
}

impl WrittenLifetimes {
    /// All three have their defaults.
    pub const NONE: Self = Self { session_s: None, implied_session_s: None, message_s: None };

    /// The expiry of a site's session at its hub. The site only chooses whether it has one.
    #[must_use]
    pub fn of_site(self, asked: SessionExpiry) -> SessionExpiry {
        let interval = asked.is_persistent().then_some(SessionExpiry::NEVER);
        SessionExpiry::from_v5(interval, self.session_s)
    }

    /// Whether a session has outlasted its assured lifetime, and may give way when room ends.
    #[must_use]
    pub fn is_overdue(self, expiry: SessionExpiry, away: Duration) -> bool {
        let cap_s = self.session_s.unwrap_or(ASSURED_S);
        let assured_s = match expiry {
            SessionExpiry::AtClose | SessionExpiry::Never => return false,
            SessionExpiry::After(_) => cap_s,
            SessionExpiry::Implied(_) => {
                cap_s.min(self.implied_session_s.unwrap_or(ASSURED_IMPLIED_S))
            }
        };
        away.as_secs() >= assured_s.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SessionExpiry::{After, AtClose, Implied, Never};

    const NONE: WrittenLifetimes = WrittenLifetimes::NONE;

    #[test]
    fn site_keeps_its_session_unless_it_wants_none_or_the_hub_has_a_limit() {
        assert_eq!(NONE.of_site(After(86_400)), Never);
        assert_eq!(NONE.of_site(AtClose), AtClose);
        assert_eq!(WrittenLifetimes { session_s: Some(60), ..NONE }.of_site(After(5)), After(60));
    }

    #[test]
    fn session_is_overdue_after_the_former_default_or_the_written_lifetime() {
        let long = Some(20 * 24 * HOUR_S);
        let (month, week) = (DEFAULT_LIFETIME_S, 7 * 24);
        for (session_s, implied_session_s, expiry, hours) in [
            (None, None, Implied(month), 2),
            (None, None, After(month), week),
            (long, None, Implied(month), 2),
            (long, None, After(month), 20 * 24),
            (None, long, Implied(month), week),
            (long, long, Implied(month), 20 * 24),
        ] {
            let written = WrittenLifetimes { session_s, implied_session_s, ..NONE };
            let due = Duration::from_hours(hours);
            assert!(written.is_overdue(expiry, due), "{written:?} {expiry:?}");
            assert!(!written.is_overdue(expiry, due - Duration::from_secs(1)), "{written:?}");
        }
        assert!(!NONE.is_overdue(Never, Duration::MAX));
    }
}
