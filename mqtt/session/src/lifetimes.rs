//! How long sessions last where the operator has set no limit (decision 92).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::SessionExpiry;
use crate::expiry::TWO_HOURS_S;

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

    /// The expiry of a session from the journal. One with the former default of MQTT 3.1.1 gets the
    /// present one. Earlier releases did not store the protocol version, so the time has to tell.
    #[must_use]
    pub fn of_recovered(self, stored: SessionExpiry) -> SessionExpiry {
        let present_s = self.session_s.unwrap_or(u32::MAX).min(DEFAULT_LIFETIME_S);
        let had_default =
            stored == SessionExpiry::After(TWO_HOURS_S) && self.implied_session_s.is_none();
        if had_default && present_s > TWO_HOURS_S {
            SessionExpiry::Implied(present_s)
        } else {
            stored
        }
    }

    /// Whether a session has outlasted its assured lifetime, and may give way when room ends.
    #[must_use]
    pub fn is_overdue(self, expiry: SessionExpiry, away: Duration) -> bool {
        let cap_s = self.session_s.unwrap_or(ASSURED_S);
        let assured_s = match expiry {
            SessionExpiry::AtClose | SessionExpiry::Never => return false,
            SessionExpiry::After(_) | SessionExpiry::TwoHours => cap_s,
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
    fn only_the_former_default_is_extended_when_a_session_is_recovered() {
        let former = After(TWO_HOURS_S);
        assert_eq!(NONE.of_recovered(former), Implied(DEFAULT_LIFETIME_S));
        let capped = WrittenLifetimes { session_s: Some(9_000), ..NONE };
        assert_eq!(capped.of_recovered(former), Implied(9_000));
        let chosen = WrittenLifetimes { implied_session_s: Some(TWO_HOURS_S), ..NONE };
        assert_eq!(chosen.of_recovered(former), former);
        let asked = SessionExpiry::from_v5(Some(TWO_HOURS_S), None);
        assert_eq!(asked.interval(), TWO_HOURS_S);
        for other in [asked, SessionExpiry::from_v3(false, Some(TWO_HOURS_S)), After(60), Never] {
            assert_eq!(NONE.of_recovered(other), other);
        }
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
