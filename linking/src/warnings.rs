//! Warnings about a link that works in part, kept for its status.

use std::time::{Duration, Instant};

use spanmq_link_protocol::mqtt::SessionReport;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::SyncReport;

/// How long the status names an incident.
const SHOWN: Duration = Duration::from_secs(60);
/// For incidents that cost messages, which somebody should get to see.
const LOSS_SHOWN: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default)]
pub(crate) struct Warnings {
    /// The last incident of each kind, and until when it is shown.
    incidents: Vec<(Reason, Instant)>,
    /// Of an MQTT link that is connected from this node, with what the remote cannot do.
    pub(crate) session: Option<(SessionReport, Vec<Reason>)>,
    /// While this node compares retained messages for the cluster.
    pub(crate) retained_sync: Option<SyncReport>,
    /// Why the last full comparison may have missed values.
    pub(crate) of_retained_sync: Option<Reason>,
    /// What the last checkup has found.
    pub(crate) of_checkup: Vec<Reason>,
}

impl Warnings {
    pub(crate) fn add(&mut self, reason: Reason) {
        use ReasonWord as W;
        let is_loss = matches!(
            reason.word,
            W::SessionLost
                | W::PublishRefused
                | W::PublishUnacknowledged
                | W::PacketTooLarge
                | W::InboundUnusable
                | W::DeadLetterRefused
                | W::MessageRefused
                | W::MessageUnsendable
                | W::KafkaRecordTooLarge
        );
        self.clear(reason.word);
        self.incidents.push((reason, Instant::now() + if is_loss { LOSS_SHOWN } else { SHOWN }));
    }

    pub(crate) fn clear(&mut self, word: ReasonWord) {
        self.incidents.retain(|(reason, _)| reason.word != word);
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Reason> {
        let recent = self.incidents.iter().filter(|(_, until)| Instant::now() < *until);
        let standing = self.session.iter().flat_map(|(_, shortcomings)| shortcomings);
        let standing = standing.chain(&self.of_retained_sync).chain(&self.of_checkup);
        recent.map(|(reason, _)| reason).chain(standing).cloned()
    }
}
