//! The warnings shown in the status of a link that works only partially.

use std::time::{Duration, Instant};

use spanmq_link_protocol::mqtt::SessionReport;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::SyncReport;

/// How long a warning about a one-time event stays in the link's status.
const SHOWN: Duration = Duration::from_secs(60);
/// How long a warning about lost messages stays in the link's status, so that an operator has time
/// to notice it.
const LOSS_SHOWN: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default)]
pub(crate) struct Warnings {
    /// The last warning about each kind of one-time event, and until when the link's status shows
    /// it.
    incidents: Vec<(Reason, Instant)>,
    /// If this node holds the connection of an MQTT link: the state of the link's session at the
    /// remote, and a warning for each feature that the remote lacks.
    pub(crate) session: Option<(SessionReport, Vec<Reason>)>,
    /// The progress of retained sync, while this node runs it for the cluster.
    pub(crate) retained_sync: Option<SyncReport>,
    /// Why the last full comparison of retained messages with the remote may have missed some.
    pub(crate) of_retained_sync: Option<Reason>,
    /// The warnings from the last health check.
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
                | W::SendNarrowed
                | W::KafkaRecordTooLarge
        );
        self.clear(reason.word);
        self.incidents.push((reason, Instant::now() + if is_loss { LOSS_SHOWN } else { SHOWN }));
    }

    /// The warning about a rejected incoming message, if there was one within `period`.
    pub(crate) fn rejected_within(&self, period: Duration) -> Option<&Reason> {
        let is_recent = |until: &Instant| Instant::now() + LOSS_SHOWN < *until + period;
        let mut recent = self.incidents.iter().filter(|(_, until)| is_recent(until));
        recent.find(|(it, _)| it.word == ReasonWord::InboundUnusable).map(|(reason, _)| reason)
    }

    pub(crate) fn clear(&mut self, word: ReasonWord) {
        self.incidents.retain(|(reason, _)| reason.word != word);
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Reason> {
        let recent = self.incidents.iter().filter(|(_, until)| Instant::now() < *until);
        let ongoing = self.session.iter().flat_map(|(_, shortcomings)| shortcomings);
        let ongoing = ongoing.chain(&self.of_retained_sync).chain(&self.of_checkup);
        recent.map(|(reason, _)| reason).chain(ongoing).cloned()
    }
}
