//! Authorization by an external service. A packet that needs a lookup stays in the read buffer
//! while its connection's task waits, so the client's packets keep their order and the worker is
//! not blocked. Only PINGREQs are answered out of order.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use ntex_io::{Io, Sealed};
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::QoS;

use super::mail::SlotKey;
use super::slot::{Question, Slot};
use super::{Worker, WorkerCell};
use crate::codec::{self, Encoder, Frame, Packet, Version, kind};
use crate::ports::{Action, Authorize, Ruling};

/// Interval between scans for PINGREQs behind a packet that waits for authorization.
const SEARCH_PAUSE: Duration = Duration::from_millis(250);
/// Maximum bytes read ahead to find PINGREQs behind a packet that waits for authorization.
const READ_AHEAD_BYTES: usize = 1 << 20;

impl Slot {
    /// The authorization service's result for an operation of the current packet.
    pub(super) fn ruling(&self, action: Action, topic: &str) -> Option<&Ruling> {
        let lookups = self.conn.as_ref()?.lookups.as_ref()?;
        lookups.rulings.get(&(action, topic.into())).map(|(ruling, _)| ruling)
    }

    /// Authorizes an operation of the current packet. The error is the MQTT reason code.
    pub(super) fn authorize(
        &self,
        rules: &dyn Authorize,
        action: Action,
        topic: &str,
    ) -> Result<(), ReasonCode> {
        if rules.allows(&self.client, action, topic) {
            return Ok(());
        }
        if rules.denies(&self.client, action, topic) {
            return Err(ReasonCode::NOT_AUTHORIZED);
        }
        // Refuse if there is no result from the authorization service. That happens only if the
        // access rules were reloaded while this packet was handled.
        let ruling = self.ruling(action, topic).ok_or(ReasonCode::UNSPECIFIED_ERROR)?;
        match &ruling.refusal {
            None => Ok(()),
            Some(refusal) if refusal.is_failure => Err(ReasonCode::UNSPECIFIED_ERROR),
            Some(_) => Err(ReasonCode::NOT_AUTHORIZED),
        }
    }
}

impl Worker {
    pub(super) fn answer_ping(&mut self, key: SlotKey) {
        let conn = self.slots.get_mut(key).and_then(|slot| slot.conn.as_mut());
        match conn.and_then(|conn| conn.lookups.as_mut()).filter(|it| it.pings_answered > 0) {
            Some(lookups) => lookups.pings_answered -= 1,
            None => self.write(key, |_, out| Encoder::pingresp(out)),
        }
    }

    /// Answers the PINGREQs in the read buffer that have no answer yet.
    fn answer_pings_ahead(&mut self, key: SlotKey, number: u64, mut unread: &[u8]) -> Option<()> {
        let conn = self.conn(key, number)?;
        if conn.inflow.is_some() {
            // A compressed link's buffer may start mid-packet, so do not scan it for PINGREQs.
            unread = &[];
        }
        let (lookups, mut pings) = (conn.lookups.as_mut()?, 0);
        while let Ok(Some(frame)) = codec::cut(unread, u32::MAX)
            && let Some(rest) = unread.get(frame.total..)
        {
            pings += usize::from(frame.kind() == kind::PINGREQ);
            unread = rest;
        }
        lookups.search_at = Some(Instant::now() + SEARCH_PAUSE);
        let new = pings.saturating_sub(std::mem::replace(&mut lookups.pings_answered, pings));
        self.write(key, |_, out| (0..new).for_each(|_| Encoder::pingresp(out)));
        Some(())
    }

    /// Whether the packet has to wait until [`look_up`] has asked the external authorization
    /// service.
    pub(super) fn needs_lookup(
        &mut self,
        key: SlotKey,
        version: Version,
        frame: Frame,
        bytes: &[u8],
        cached_max: usize,
    ) -> bool {
        let Some(mut questions) = self.questions(key, version, frame, bytes) else { return false };
        let Some(slot) = self.slots.get_mut(key) else { return false };
        let Some(conn) = slot.conn.as_mut() else { return false };
        let (rules, lookups) = (&self.shared.ports.authorize, conn.lookups.get_or_insert_default());
        let (revision, is_answered) =
            (rules.revision_for(&slot.client), std::mem::take(&mut lookups.is_answered));
        if std::mem::replace(&mut lookups.revision, revision) != revision {
            lookups.rulings.clear();
        } else if is_answered {
            return false;
        }
        if let excess @ 1.. = lookups.rulings.len().saturating_sub(cached_max) {
            lookups.rulings.drain(..excess);
            self.shared.metrics.authorization_cache_evictions.add(excess as u64);
        }
        questions.retain(|question| {
            let is_fresh = |(ruling, at): &(Ruling, Instant)| {
                self.now.saturating_duration_since(*at) < ruling.ttl
            };
            let (action, topic) = question;
            !lookups.rulings.get(question).is_some_and(is_fresh)
                && !rules.allows(&slot.client, *action, topic)
                && !rules.denies(&slot.client, *action, topic)
        });
        lookups.open = questions;
        lookups.is_waiting()
    }

    /// The operations in a packet that need authorization. `None` for a malformed packet, whose
    /// error is reported when it is handled.
    fn questions(
        &mut self,
        key: SlotKey,
        version: Version,
        frame: Frame,
        bytes: &[u8],
    ) -> Option<Vec<Question>> {
        if frame.kind() == kind::PUBLISH {
            let packet =
                codec::parse_publish(version, frame.first, bytes.get(frame.header..)?).ok()?;
            let action = Action::Publish { qos: QoS::from_u8(packet.qos)?, retain: packet.retain };
            return Some(vec![(action, self.topic_of(key, &packet).ok()?.as_str().into())]);
        }
        let packet =
            (frame.kind() == kind::SUBSCRIBE).then(|| codec::decode(version, frame, bytes))?;
        let Ok(Packet::Subscribe(packet)) = packet else { return None };
        let questions = packet.filters.iter().filter_map(|(text, options)| {
            let qos = options.qos.min(self.shared.config.rules.qos_max);
            Some((
                Action::Subscribe { qos },
                self.filter_of(key, text).ok()?.filter().as_str().into(),
            ))
        });
        let filters_max = self.limits.filters_per_subscribe_max as usize;
        (packet.filters.len() <= filters_max).then(|| questions.collect())
    }
}

/// Fetches, one at a time, the authorization results that the connection's next packet needs.
/// Returns `None` if the worker has closed the connection. If the client closes its socket, its
/// remaining packets are still handled.
pub(crate) async fn look_up(
    cell: &WorkerCell,
    io: &Io<Sealed>,
    key: SlotKey,
    number: u64,
) -> Option<()> {
    tokio::select! {
        biased;
        ruled = ask(cell, key, number) => ruled,
        ended = answer_pings(cell, io, key, number) => ended,
    }
}

/// Answers PINGREQs while a packet waits for the external authorization service. Returns only when
/// the connection ends.
async fn answer_pings(cell: &WorkerCell, io: &Io<Sealed>, key: SlotKey, number: u64) -> Option<()> {
    loop {
        // Keep the time of the next PINGREQ scan from one authorization lookup to the next. If each
        // lookup restarted the timer, many short lookups would leave pings unanswered.
        let now = Instant::now();
        let at = *cell
            .borrow_mut()
            .conn(key, number)?
            .lookups
            .as_mut()?
            .search_at
            .get_or_insert(now + SEARCH_PAUSE);
        tokio::time::sleep(at.saturating_duration_since(now)).await;
        let unread = io.with_read_buf(|unread| {
            cell.borrow_mut().answer_pings_ahead(key, number, unread).map(|()| unread.len())
        })?;
        if unread < READ_AHEAD_BYTES {
            // Resume reading: the socket pauses automatically when its read buffer is large.
            let _ = poll_fn(|cx| Poll::Ready(io.poll_read_ready(cx))).await;
        }
    }
}

async fn ask(cell: &WorkerCell, key: SlotKey, number: u64) -> Option<()> {
    let questions = cell.borrow_mut().conn(key, number)?.lookups.as_ref()?.open.clone();
    let client = cell.borrow().slots.get(key)?.client.clone();
    let rules = cell.borrow().shared.ports.authorize.clone();
    // Once the authorization service has failed, give the packet's remaining filters the same
    // failure, so that they do not each wait for a timeout.
    let mut failed: Option<Ruling> = None;
    for question in questions {
        let ruling = match failed {
            Some(ruling) => ruling,
            None => rules.ask(&client, question.0, &question.1).await,
        };
        failed = ruling
            .refusal
            .as_ref()
            .is_some_and(|refusal| refusal.is_failure)
            .then(|| ruling.clone());
        let mut worker = cell.borrow_mut();
        let rulings = &mut worker.conn(key, number)?.lookups.as_mut()?.rulings;
        rulings.shift_remove(&question);
        rulings.insert(question, (ruling, Instant::now()));
    }
    let mut worker = cell.borrow_mut();
    let conn = worker.conn(key, number)?;
    conn.last_seen = Instant::now();
    let lookups = conn.lookups.as_mut()?;
    (lookups.open, lookups.is_answered) = (Vec::new(), true);
    Some(())
}
