//! Authorization by an external service. A packet that needs a lookup stays in the read buffer
//! while its connection's task waits, so the client's packets keep their order and the worker is
//! not blocked. Only PINGREQs and the acknowledgements of deliveries are handled out of order.

use ntex_io::{Io, Sealed};
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;

use super::mail::SlotKey;
use super::output::gate::packets;
use super::slot::Slot;
use super::{WorkerCell, early_acks, pings};
use crate::codec::kind;
use crate::ports::{Action, Authorize, Ruling};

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

    /// Cancels the lookups of the packet at the start of `unread` and returns its length, if it is a
    /// SUBSCRIBE whose session ends with the connection.
    fn cancel_transient_subscribe(&mut self, number: u64, unread: &[u8]) -> Option<usize> {
        let is_transient = !self.session.is_persistent();
        // A compressed link's buffer does not start with the waiting packet.
        let conn = self.conn_numbered(number).filter(|it| is_transient && it.inflow.is_none())?;
        let (frame, _) = packets(unread).next().filter(|(it, _)| it.kind() == kind::SUBSCRIBE)?;
        conn.lookups.as_mut()?.open.clear();
        Some(frame.total)
    }
}

/// Fetches, one at a time, the authorization results that the connection's next packet needs.
/// Returns `None` if the worker has closed the connection. If the client closes its socket, its
/// remaining packets are still handled, except a SUBSCRIBE that can have no effect.
pub(crate) async fn look_up(
    cell: &WorkerCell,
    io: &Io<Sealed>,
    key: SlotKey,
    number: u64,
) -> Option<()> {
    tokio::select! {
        biased;
        Some(()) = skip_subscribe_on_close(cell, io, key, number) => Some(()),
        ruled = ask(cell, key, number) => ruled,
        ended = read_ahead(cell, io, key, number) => ended,
    }
}

/// Waits until the socket is closed, and drops the waiting packet if it is a SUBSCRIBE that can no
/// longer have an effect. Its requests would keep a slow service from the clients that still wait.
async fn skip_subscribe_on_close(
    cell: &WorkerCell,
    io: &Io<Sealed>,
    key: SlotKey,
    number: u64,
) -> Option<()> {
    io.on_disconnect().await;
    io.with_read_dst(|unread| {
        let mut worker = cell.borrow_mut();
        let bytes = worker.homes.slot_mut(key)?.cancel_transient_subscribe(number, unread)?;
        unread.advance_to(bytes);
        Some(())
    })
}

/// Handles PINGREQs and acknowledgements while a packet waits for the external authorization service.
/// Returns only when the connection ends.
async fn read_ahead(cell: &WorkerCell, io: &Io<Sealed>, key: SlotKey, number: u64) -> Option<()> {
    loop {
        // The pause between two searches also limits how often the buffer is scanned for acknowledgements.
        pings::search(cell, io, key, number).await?;
        early_acks::handle(cell, io, key, number)?;
    }
}

async fn ask(cell: &WorkerCell, key: SlotKey, number: u64) -> Option<()> {
    let questions = cell.borrow_mut().homes.conn(key, number)?.lookups.as_ref()?.open.clone();
    let client = cell.borrow().homes.slot(key)?.client.clone();
    let rules = cell.borrow().cx.shared.ports.authorize.clone();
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
        let rulings = &mut worker.homes.conn(key, number)?.lookups.as_mut()?.rulings;
        rulings.shift_remove(&question);
        rulings.insert(question, (ruling, Instant::now()));
    }
    let mut worker = cell.borrow_mut();
    let conn = worker.homes.conn(key, number)?;
    conn.last_seen = Instant::now();
    let lookups = conn.lookups.as_mut()?;
    (lookups.open, lookups.is_answered) = (Vec::new(), true);
    Some(())
}
