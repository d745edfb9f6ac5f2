//! Slows the actor down to the rate limit of the remote's listener (W-23).
//!
//! EMQX answers 0x97 to a PUBLISH that exceeds what is left of its allowance. Usually a pause is
//! enough, but a batch that is larger than the whole allowance is never accepted.

use super::Replication;
use crate::message::BatchLimits;
use crate::replication::PacketToken;
use crate::replication::state::State;
use spanmq_reason_code::ReasonCode;
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_secs(1);
/// Refusals in a row that end in a pause: enough to halve the largest batch down to the smallest.
/// A further one counts as an error, so that a lasting refusal shows in the link's status.
const REFUSALS_MAX: u32 = 15;
/// The batch size doubles again after this many accepted batches in a row.
const ACCEPTED_TO_GROW: u32 = 16;

/// What one connection has learnt about the remote's rate limit.
#[derive(Default)]
pub(super) struct Quota {
    /// Whether 0x97 means a full route table. Smaller batches would leave out the deletes that make room.
    pub(super) is_route_cap: bool,
    /// The lowered batch size.
    bytes: Option<usize>,
    last_batch_bytes: usize,
    // These count PUBACKs in a row.
    accepted_batches: u32,
    refused_batches: u32,
    refused_heartbeats: u32,
}

impl Quota {
    pub(super) fn lower(&self, limits: BatchLimits) -> BatchLimits {
        self.bytes.map_or(limits, |bytes| limits.at_most(bytes))
    }

    pub(super) fn sent(&mut self, batch_bytes: usize) {
        self.last_batch_bytes = batch_bytes;
    }

    /// Records the PUBACK of a batch, and returns whether to retry it after a pause.
    fn batch_answered(&mut self, code: ReasonCode) -> bool {
        if code != ReasonCode::QUOTA_EXCEEDED {
            self.refused_batches = 0;
            self.accepted_batches = (self.accepted_batches + 1) % ACCEPTED_TO_GROW;
            if self.accepted_batches == 0 {
                self.bytes = self.bytes.and_then(|bytes| bytes.checked_mul(2));
            }
            return false;
        }
        self.accepted_batches = 0;
        self.refused_batches += 1;
        // Earlier batches may have used up the allowance, and then a heartbeat. Smaller batches would
        // only slow the link down if the remote limits the number of messages.
        if self.refused_batches > 2 {
            self.bytes = Some(self.last_batch_bytes / 2);
        }
        self.refused_batches <= REFUSALS_MAX
    }

    /// Records the PUBACK of a heartbeat, and returns whether to retry it after a pause.
    fn heartbeat_answered(&mut self, code: ReasonCode) -> bool {
        let is_refused = code == ReasonCode::QUOTA_EXCEEDED;
        self.refused_heartbeats = if is_refused { self.refused_heartbeats + 1 } else { 0 };
        is_refused && self.refused_heartbeats <= REFUSALS_MAX
    }
}

impl Replication {
    /// Notes a PUBACK. Returns true if that has dealt with it: the remote has refused a batch or a
    /// heartbeat for its quota, and gets it again after a pause.
    pub(super) fn waits_for_quota(
        &mut self,
        now: Instant,
        token: PacketToken,
        code: ReasonCode,
    ) -> bool {
        let until = now + PAUSE;
        match &mut self.state {
            _ if self.quota.is_route_cap => return false,
            _ if self.heartbeat == Some(token) => {
                if !self.quota.heartbeat_answered(code) {
                    return false;
                }
                // Batches pause too, so that they do not use up the allowance before the heartbeat.
                (self.heartbeat, self.heartbeat_at) = (None, until);
            }
            State::Bootstrapping { work } if work.awaits(token) => {
                if !self.quota.batch_answered(code) {
                    return false;
                }
                work.unsent();
            }
            State::Online(sync) if sync.outstanding.is_some_and(|(it, _)| it == token) => {
                if !self.quota.batch_answered(code) {
                    return false;
                }
                (sync.outstanding, sync.send_at) = (None, Some(until));
                self.syncer.unsent();
            }
            _ => return false,
        }
        self.state.pause(until);
        true
    }
}
