//! A connection on which this node sends notes to the other region, one at a time.

use std::num::NonZeroU16;
use std::time::{Duration, Instant, SystemTime};

use spanmq_link_protocol::config::Region;
use spanmq_link_protocol::ids::{self, NodeHash};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;
use spanmq_link_protocol::topics;
use spanmq_region::{Answer, Note, read_answer, split};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::TICK;
use crate::cap;
use crate::client::{self, Connection, Login, Packet};
use crate::context::LinkContext;

/// A connection counts as broken if no byte moves for this long while a note is unanswered.
const STALL_LIMIT: Duration = Duration::from_secs(10);
/// The longest wait for one acknowledgement, even if pings are answered.
const ANSWER_LIMIT: Duration = Duration::from_secs(120);
/// The fixed header, packet ID and properties of a PUBLISH, and the head of a frame.
const OVERHEAD_BYTES: usize = 16;

pub(super) struct NoteConnection<'a> {
    context: &'a LinkContext,
    connection: Connection,
    topic: String,
    part_bytes_max: usize,
    /// When route replication had come online, as this connection was opened.
    online_since: SystemTime,
}

/// When the link's route replication has come online on this node. Notes follow that connection, so
/// they share its pauses after a refusal.
///
/// # Errors
/// Why no note may be sent now. `None` before the link's first attempt has ended.
pub(super) fn online_since(context: &LinkContext) -> Result<SystemTime, Option<Reason>> {
    if let Some(volume) = context.state.used_up_volume() {
        return Err(Some(cap::used_up(&volume)));
    }
    let (_, (timed, _)) = context.state.status.view().replication.pop_first().ok_or(None)?;
    match timed.state {
        Phase::Online => Ok(timed.since),
        _ => Err(timed.reason.filter(|it| it.word != ReasonWord::Starting)),
    }
}

pub(super) fn unexpected(answer: &Answer) -> Reason {
    match answer {
        Answer::Busy => Reason::with_detail(ReasonWord::ServerBusy, "it has no quorum"),
        _ => malformed(),
    }
}

pub(super) fn malformed() -> Reason {
    Reason::with_detail(ReasonWord::ProtocolError, "the answer to a note is unusable")
}

impl<'a> NoteConnection<'a> {
    /// Opens this node's connection `number`. `None` if the remote does not support regions.
    pub(super) async fn open(
        context: &'a LinkContext,
        number: u32,
        online_since: SystemTime,
    ) -> Result<Option<Self>, Reason> {
        let LinkContext { common, link, state, .. } = context;
        let client_id = ids::region(&link.clientid, &NodeHash::of(&common.node), number);
        let login = Login::link_protocol(link, state.status.server(), client_id);
        let opened = client::open(&login).await.map_err(|failed| failed.reason)?;
        let topic = topics::route(&common.local_cluster);
        let packet_bytes_max = opened.remote.maximum_packet_size.unwrap_or(u32::MAX) as usize;
        let part_bytes_max = packet_bytes_max.saturating_sub(topic.len() + OVERHEAD_BYTES);
        let connection = opened.connection;
        let this = Self { context, connection, topic, part_bytes_max, online_since };
        Ok(opened.offers.answers_notes.then_some(this))
    }

    /// Sends this half's settings, and returns those of the other.
    pub(super) async fn hello(&self) -> Result<Region, Reason> {
        match self.send(&Note::Hello(self.context.link.region.clone())).await? {
            Answer::Hello(theirs) => Ok(theirs),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn send(&self, note: &Note) -> Result<Answer, Reason> {
        let mut bytes = Vec::new();
        for frame in split(note, self.part_bytes_max) {
            self.connection.control(&self.topic, Some(NonZeroU16::MIN), &frame, None)?;
            let text = self.acknowledgement().await?;
            match read_answer(&text, &mut bytes) {
                Some(Some(answer)) => return Ok(answer),
                Some(None) => {}
                None => break,
            }
        }
        Err(malformed())
    }

    async fn acknowledgement(&self) -> Result<String, Reason> {
        let (began, mut moved_at) = (Instant::now(), Instant::now());
        while moved_at.elapsed() < STALL_LIMIT && began.elapsed() < ANSWER_LIMIT {
            match timeout(TICK, self.connection.receive(1)).await {
                Ok(packets) => match packets?.pop() {
                    Some(Packet::PubAck { code, .. }) if code.is_failure() => {
                        let detail = format!("a note got the reason code {code:#04x}");
                        return Err(Reason::with_detail(ReasonWord::PublishRefused, &detail));
                    }
                    Some(Packet::PubAck { codes, .. }) => return codes.ok_or_else(malformed),
                    _ => {}
                },
                Err(_) if self.check()? => moved_at = Instant::now(),
                Err(_) => {}
            }
        }
        Err(ReasonWord::UnackedTooLong.into())
    }

    /// Waits for `wake`, or for one tick.
    pub(super) async fn idle(&self, wake: &Notify) -> Result<(), Reason> {
        tokio::select! {
            biased;
            () = wake.notified() => Ok(()),
            packets = timeout(TICK, self.connection.receive(1)) => match packets {
                Ok(packets) => packets.map(drop),
                Err(_) => self.check().map(drop),
            },
        }
    }

    /// Returns whether bytes have moved. A connection does not outlive that of route replication,
    /// whose failure it has probably shared.
    fn check(&self) -> Result<bool, Reason> {
        match online_since(self.context) {
            Ok(since) if since == self.online_since => Ok(self.connection.check()?.is_some()),
            Err(Some(reason)) => Err(reason),
            _ => Err(ReasonWord::ConnectionLost.into()),
        }
    }
}

impl Drop for NoteConnection<'_> {
    fn drop(&mut self) {
        self.connection.disconnect();
    }
}
