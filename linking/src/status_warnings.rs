//! Collects the warnings that a link's status shows for this node.

use std::time::Instant;

use spanmq_link_protocol::reason::{Reason, ReasonWord};

use crate::registry::Speaker;
use crate::{Linking, cap, region};

/// A warning in a link's status.
#[derive(Debug, Clone, PartialEq)]
pub struct Warning {
    /// The problem that the warning reports.
    pub reason: Reason,
    /// The client that acts for the remote on this node, if the warning concerns it.
    pub speaker: Option<Speaker>,
}

impl Linking {
    /// Returns a link's warnings, for example: no `inbound` rule restricts the remote's identity
    /// the buffer overflows, the clocks differ (O-6), or this node refuses the remote.
    #[must_use]
    pub fn warnings(&self, link: &str) -> Vec<Warning> {
        let Some(state) = self.registry.get(link) else { return Vec::new() };
        let (enabled, bound) = {
            let entry = state.entry.read();
            (entry.config.enable, !entry.config.inbound.is_empty())
        };
        let mut found = Vec::new();
        if !enabled {
            return found;
        }
        let holder = state.speakers.lock().holder().cloned();
        if let Some(speaker) = holder.filter(|_| !bound) {
            let who = speaker.principal.to_string();
            let reason = Reason::with_detail(ReasonWord::PeerNotBound, &who);
            found.push(Warning { reason, speaker: Some(speaker) });
        }
        if state.status.overflows() {
            let reason =
                state.buffer_use().map_or(ReasonWord::BufferFull.into(), |it| it.as_overflow());
            found.push(Warning { reason, speaker: None });
        }
        let told = state.status.server().clock_skew_ms().map(|ahead_ms| -ahead_ms);
        if let Some(skew) = told.or_else(|| state.skew.lock().skew_ms(Instant::now())) {
            let side = if skew > 0 { "behind" } else { "ahead of" };
            let seconds = skew.unsigned_abs() as f64 / 1e3;
            let detail = format!("the remote's clock is about {seconds:.1} s {side} ours");
            let reason = Reason::with_detail(ReasonWord::ClockSkew, &detail);
            found.push(Warning { reason, speaker: None });
        }
        found.extend(state.warnings.lock().all().map(|reason| Warning { reason, speaker: None }));
        let config = state.entry.read().config.clone();
        let pending = crate::mqtt_link::site::pending_edit(&self.common, &config);
        found.extend(pending.map(|reason| Warning { reason, speaker: None }));
        let of_region = region::status::warnings(&self.common, &state);
        found.extend(of_region.into_iter().map(|reason| Warning { reason, speaker: None }));
        let used_up = state.used_up_volume().map(|volume| cap::used_up(&volume));
        found.extend(
            used_up
                .into_iter()
                .chain(state.refused())
                .map(|reason| Warning { reason, speaker: None }),
        );
        found
    }
}
