//! The `retained` setting: which of the remote's retained messages this cluster keeps.

use serde::Serialize;

use super::fields::Fields;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RetainedMode {
    Off,
    /// Those that somebody subscribes to, if the remote is SpanMQ (decision 101).
    Follow,
    /// All that match `topics`.
    Sync,
}

impl RetainedMode {
    /// Reads the setting. If it is omitted, a link that `was_off` stays so. Links were stored without the
    /// setting while that was their default.
    pub(super) fn read(fields: &mut Fields<'_, '_>, was_off: bool) -> Self {
        let words = [("off", Self::Off), ("follow", Self::Follow), ("sync", Self::Sync)];
        fields.word("retained", &words).unwrap_or(if was_off { Self::Off } else { Self::Follow })
    }
}
