//! Relays a client whose session is on another node. This node authenticates the client and
//! forwards its bytes; the session does not move (decision 11).
//!
//! The other node first replies whether it accepts the connection. It declines if the home is moving,
//! and the client then waits for the home's next primary.

mod boundary;
mod pings;
mod reporter;

use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use ntex_bytes::BufMut as _;
use ntex_io::{Io, IoStatusUpdate, Sealed};
use spanmq_state::NodeId;
use tokio::io::ReadBuf;
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep_until};

use self::pings::Pings;
use self::reporter::Reporter;
use crate::codec::{Connect, Disconnect, Encoder};
use crate::memory::MemoryGauge;
use crate::net::listener::{ListenerState, Permit};
use crate::net::relay_handshake::RelayHandshake;
use crate::net::transport::Opened;
use crate::ports::{Client, Pipe};
use crate::worker::home::Home;
use crate::worker::shared::Shared;
use crate::worker::{Close, CloseReason, WorkerCell};

/// The first byte that the other node sends if it accepts the relayed connection.
const ACCEPTED: u8 = 1;
/// Maximum bytes forwarded to the client in one step.
const CHUNK_BYTES: usize = 16 * 1024;

/// Opens a relay pipe to a home. Returns `None` if the home declines the connection.
pub(super) async fn offer(
    shared: &Shared,
    home: NodeId,
    handshake: Bytes,
) -> Option<Box<dyn Pipe>> {
    let mut pipe = shared.ports.peers.relay(home, handshake).await?;
    let mut answer = [0];
    let mut into = ReadBuf::new(&mut answer);
    poll_fn(|cx| pipe.poll_read(cx, &mut into)).await;
    (into.filled() == [ACCEPTED]).then_some(pipe)
}

/// A client connection that this node relays to another node.
pub(crate) struct Relay {
    io: Io<Sealed>,
    pipe: Box<dyn Pipe>,
    listener: Arc<ListenerState>,
    permit: Option<Permit>,
    encoder: Encoder,
    pings: Pings,
    /// Present while a ping waits for its answer.
    ping_timer: Option<Pin<Box<Sleep>>>,
    reporter: Reporter,
    /// Set once this node wants to close the connection.
    closing: Option<Close>,
}

impl Relay {
    pub(crate) fn new(
        opened: Opened,
        pipe: Box<dyn Pipe>,
        encoder: Encoder,
        keep_alive_s: u16,
    ) -> Self {
        let Opened { io, socket, listener, permit, .. } = opened;
        let reporter = Reporter::new(socket, keep_alive_s);
        Self {
            io,
            pipe,
            listener,
            permit,
            encoder,
            pings: Pings::default(),
            ping_timer: None,
            reporter,
            closing: None,
        }
    }

    /// Forwards bytes until one side closes, or this node disconnects its clients.
    pub(crate) async fn run(mut self, worker: &WorkerCell, shared: &Shared) -> Io<Sealed> {
        self.permit.iter_mut().for_each(Permit::authenticated);
        shared.metrics.clients_carried.add(1);
        let mut leave = worker.borrow_mut().relayed.add(self.listener.clone());
        let outdated = self.listener.is_outdated_for_relays().then(Close::listener_changed);
        if let Some(close) = shared.forced_close(&shared.stop, false).or(outdated) {
            // A shutdown, drain or reload may have closed the other relays before this one was
            // registered. Close the newest relay, which is this one.
            worker.borrow_mut().relayed.close(1, close);
        }
        let memory = &shared.config.connections.memory_is_high;
        let close = poll_fn(|cx| self.poll(cx, &mut leave, memory)).await;
        if close.is_some_and(|it| it.reason == CloseReason::Planned) {
            self.pipe.redirect();
        }
        if let Some(Close { code: Some(code), text, .. }) = close {
            let reference = shared.drain.reference_for(code);
            let reason = Some(text).filter(|text| !text.is_empty());
            let disconnect = Disconnect { code, reason, reference: reference.as_deref() };
            let mut packet = Vec::new();
            self.encoder.disconnect(disconnect, &mut packet);
            drop(self.io.encode_slice(&packet));
        }
        shared.metrics.clients_carried.add(-1);
        self.io
    }

    /// Ready when the relay ends, with the reason for the client if this node closes the
    /// connection.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        leave: &mut oneshot::Receiver<Close>,
        memory: &MemoryGauge,
    ) -> Poll<Option<Close>> {
        if self.poll_from_client(cx).is_ready() || self.poll_to_client(cx).is_ready() {
            return Poll::Ready(None);
        }
        self.answer_late_pings(cx);
        if self.reporter.poll(cx, &self.io, memory) {
            self.pipe.report_progress();
        }
        if self.reporter.sheds(memory) {
            return Poll::Ready(Some(Close::slow()));
        }
        if !leave.is_terminated()
            && let Poll::Ready(close) = Pin::new(leave).poll(cx)
        {
            self.closing = close.ok();
        }
        match self.closing {
            // Close only after CONNACK and at a packet boundary, so that the client can parse
            // DISCONNECT.
            Some(close) if self.pings.is_output_whole() => Poll::Ready(Some(close)),
            // A shutdown or reload cannot wait for a client that does not read.
            Some(close)
                if [Close::shutdown(), Close::listener_changed()].contains(&close)
                    && self.io.is_wr_backpressure() =>
            {
                Poll::Ready(Some(Close::moved()))
            }
            _ => Poll::Pending,
        }
    }

    fn answer_late_pings(&mut self, cx: &mut Context<'_>) {
        // While the client does not read, the answers of the session's node wait in the pipe.
        let due = self.pings.due().filter(|_| !self.io.is_wr_backpressure());
        self.ping_timer.take_if(|timer| Some(timer.deadline()) != due);
        let Some(due) = due else { return };
        let timer = self.ping_timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
        if timer.as_mut().poll(cx).is_ready() {
            let mut answers = Vec::new();
            (0..self.pings.answer()).for_each(|_| Encoder::pingresp(&mut answers));
            drop(self.io.encode_slice(&answers));
        }
    }

    /// Forwards the client's input. Ready when the client has closed the connection, and all that it
    /// has sent is passed on.
    fn poll_from_client(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match self.pipe.poll_room(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Poll::Pending,
                // The pipe is full: pause reading, so that further input stays in the socket.
                Poll::Pending => {
                    return match self.io.poll_read_pause(cx) {
                        Poll::Ready(IoStatusUpdate::PeerGone(_)) if !self.has_input() => {
                            Poll::Ready(())
                        }
                        _ => Poll::Pending,
                    };
                }
            }
            let (pipe, pings) = (&mut self.pipe, &mut self.pings);
            let written = self.io.with_read_dst(|received| {
                let written = pipe.try_write(received).unwrap_or_default();
                pings.note_input(&received[..written], Instant::now);
                received.advance_to(written);
                written
            });
            if written > 0 {
                self.reporter.has_passed_input = true;
                continue;
            }
            match self.io.poll_read_more(cx) {
                Poll::Ready(Ok(Some(()))) => {}
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    fn has_input(&self) -> bool {
        self.io.with_read_dst(|received| !received.is_empty())
    }

    /// Forwards output to the client. Ready when the other node has closed the connection and all
    /// its output is in the client's write buffer.
    fn poll_to_client(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut buffer = [MaybeUninit::uninit(); CHUNK_BYTES];
        loop {
            // Output for a client that is gone is discarded, so that the other node goes on reading.
            if self.io.is_wr_backpressure()
                && !self.io.is_closed()
                && self.io.poll_flush(cx, false).is_pending()
            {
                return Poll::Pending;
            }
            let mut into = ReadBuf::uninit(&mut buffer);
            if self.pipe.poll_read(cx, &mut into).is_pending() {
                return Poll::Pending;
            }
            let (received, pings) = (into.filled(), &mut self.pings);
            let written =
                self.io.with_write_src(|out| pings.filter_output(received, |it| out.put_slice(it)));
            if received.is_empty() || written.is_err() && !self.has_input() {
                return Poll::Ready(());
            }
        }
    }
}

/// A connection that another node relays here.
pub(crate) struct RelayedConnection {
    /// Name of the relaying node.
    pub(crate) via: Arc<str>,
    pub(crate) handshake: RelayHandshake,
    pub(crate) pipe: Box<dyn Pipe>,
}

impl RelayedConnection {
    /// Accepts the relayed connection unless the home is leaving; the client is then served like a
    /// local one. Otherwise the pipe is dropped, which the relaying node sees as a refusal.
    pub(crate) fn open(self, home: &Home) -> Option<(Opened, Box<Connect>, Arc<Client>)> {
        let (Self { via, handshake, mut pipe }, shared) = (self, &home.shared);
        if home.stop.has_begun() || shared.is_aside() || pipe.try_write(&[ACCEPTED]).ok()? == 0 {
            return None;
        }
        let listener = shared.remote_listeners.find(&handshake, &shared.limits());
        let opened = Opened::over(pipe, listener, handshake.client.peer?, shared.metrics.clone());
        let mut opened = Opened { via: Some(via), ..opened };
        opened.timeline.reported = handshake.waited;
        Some((opened, Box::new(handshake.connect), Arc::new(handshake.client)))
    }
}
