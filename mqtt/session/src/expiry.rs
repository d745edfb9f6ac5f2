//! How long a session outlives its connection.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;

/// How long a session stays after its connection ended (MQTT 5.0 §3.1.2.11.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum SessionExpiry {
    /// The session ends with the connection.
    #[default]
    AtClose,
    /// The session expires this many seconds (never 0) after the connection ends.
    After(u32),
    /// The session never expires; only a clean start discards it.
    Never,
    /// Like `After`, for a client that cannot ask for an interval (MQTT 3.1.1).
    Implied(u32),
    /// Two hours that a client has asked for. Journals have `After` with that time only from earlier
    /// releases, where it was the default for MQTT 3.1.1.
    TwoHours,
}

/// A DISCONNECT asked for an expiry after CONNECT had said 0: protocol error, 0x82
/// (MQTT 5.0 §3.14.2.2.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("DISCONNECT sets a session expiry, but CONNECT had none")]
pub struct ExpiryFromZero;

pub(crate) const TWO_HOURS_S: u32 = 2 * 60 * 60;

impl SessionExpiry {
    /// Interval that means "never" in a CONNECT.
    pub const NEVER: u32 = u32::MAX;

    /// The expiry requested in a v5 CONNECT (0 if absent), limited to `cap_s`. If it was reduced,
    /// report the new value in CONNACK ([`Self::interval`], MQTT 5.0 §3.2.2.3.2).
    #[must_use]
    pub fn from_v5(interval: Option<u32>, cap_s: Option<u32>) -> Self {
        match (interval.unwrap_or(0), cap_s.unwrap_or(Self::NEVER)) {
            (0, _) | (_, 0) => Self::AtClose,
            (Self::NEVER, Self::NEVER) => Self::Never,
            (requested, cap) if requested.min(cap) == TWO_HOURS_S => Self::TwoHours,
            (requested, cap) => Self::After(requested.min(cap)),
        }
    }

    /// The expiry for MQTT 3.1.1: a clean session ends with the connection, and any other lasts as
    /// long as `cap_s` allows (MQTT 3.1.1 §3.1.2.4).
    #[must_use]
    pub fn from_v3(clean_session: bool, cap_s: Option<u32>) -> Self {
        match Self::from_v5((!clean_session).then_some(Self::NEVER), cap_s) {
            Self::After(seconds) => Self::Implied(seconds),
            Self::TwoHours => Self::Implied(TWO_HOURS_S),
            expiry => expiry,
        }
    }

    /// The expiry after a DISCONNECT that may change it.
    ///
    /// # Errors
    /// [`ExpiryFromZero`] if a session with expiry 0 is given a non-zero one.
    pub fn changed_by_disconnect(
        self,
        interval: Option<u32>,
        cap_s: Option<u32>,
    ) -> Result<Self, ExpiryFromZero> {
        match (self, interval) {
            (_, None) => Ok(self),
            (Self::AtClose, Some(requested)) if requested != 0 => Err(ExpiryFromZero),
            (_, Some(_)) => Ok(Self::from_v5(interval, cap_s)),
        }
    }

    /// The value of the Session Expiry Interval property, in seconds.
    #[must_use]
    pub const fn interval(self) -> u32 {
        match self {
            Self::AtClose => 0,
            Self::After(seconds) | Self::Implied(seconds) => seconds,
            Self::TwoHours => TWO_HOURS_S,
            Self::Never => Self::NEVER,
        }
    }

    /// Whether the session outlives its connection.
    #[must_use]
    pub const fn is_persistent(self) -> bool {
        !matches!(self, Self::AtClose)
    }

    /// When the session expires if its connection ended at `closed`; `None` means never.
    #[must_use]
    pub fn ends_at(self, closed: Instant) -> Option<Instant> {
        let interval = (self != Self::Never).then(|| Duration::from_secs(self.interval().into()));
        closed.checked_add(interval?)
    }
}
