//! The writing half of a connection: batches of frames, pings and pongs.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

use super::{CloseReason, OutFrame, Output, Socket};
use crate::frame::FrameKind;
use crate::queue::{Held, QueueRx};

/// Maximum number of frames that one batch takes from an [`Outbox`].
const BATCH_FRAMES_MAX: usize = 256;

/// Supplies the outgoing frames of a connection.
pub(crate) trait FrameSource: Send {
    /// Waits until there is something to write. Returns false if there never will be. Cancel-safe.
    fn ready(&mut self) -> impl Future<Output = bool> + Send;

    /// Adds a batch of frames to `output`.
    fn take(&mut self, output: &mut Output<'_>) -> impl Future<Output = io::Result<()>> + Send;
}

pub(crate) struct Writer {
    pub(crate) socket: Arc<Socket>,
    /// The time stamps to send back in pongs.
    pub(super) pongs: mpsc::Receiver<u64>,
    pub(super) epoch: Instant,
    pub(super) ping_every: Duration,
}

impl Writer {
    /// Writes the frames of `source`, and a ping at every interval unless the peer pings. Closes the
    /// connection when `source` has ended.
    pub(crate) async fn run(self, source: impl FrameSource) -> CloseReason {
        let written = self.write_all(source).await;
        written.map_or_else(CloseReason::Io, |()| CloseReason::Local("closed by this node"))
    }

    async fn write_all(mut self, mut source: impl FrameSource) -> io::Result<()> {
        let mut ping = tokio::time::interval(self.ping_every.max(Duration::from_millis(1)));
        ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let stamped = tokio::select! {
                biased;
                _ = ping.tick() => {
                    let stamp = self.epoch.elapsed().as_micros().try_into().unwrap_or(u64::MAX);
                    Some((FrameKind::Ping, stamp))
                }
                Some(stamp) = self.pongs.recv() => {
                    // A ping and its pong show both sides that the other is alive, so leave the next
                    // ping to the peer. That halves the packets of an idle cluster.
                    ping.reset_after(self.ping_every * 3 / 2);
                    Some((FrameKind::Pong, stamp))
                }
                is_ready = source.ready() => match is_ready {
                    true => None,
                    false => return self.socket.output().await?.close().await,
                },
            };
            let mut output = self.socket.output().await?;
            match stamped {
                Some((kind, stamp)) => {
                    output.push(&OutFrame::new(kind, |it| it.put_u64(stamp), Bytes::new())).await?;
                }
                None => source.take(&mut output).await?,
            }
            output.flush().await?;
        }
    }
}

/// The outgoing frames of a request connection. It ends when all senders of `first` are dropped.
pub(crate) struct Outbox {
    first: QueueRx<OutFrame>,
    rest: QueueRx<OutFrame>,
    batch: Vec<Held<OutFrame>>,
}

impl Outbox {
    /// Frames in `first` have priority over those in `rest`.
    pub(crate) fn new(first: QueueRx<OutFrame>, rest: QueueRx<OutFrame>) -> Self {
        Self { first, rest, batch: Vec::new() }
    }
}

impl FrameSource for Outbox {
    async fn ready(&mut self) -> bool {
        tokio::select! {
            biased;
            count = self.first.recv_many(&mut self.batch, BATCH_FRAMES_MAX) => count > 0,
            // Take one low-priority frame at a time, so that a priority frame waits for at most one.
            Some(frame) = self.rest.recv() => {
                self.batch.push(frame);
                true
            }
        }
    }

    async fn take(&mut self, output: &mut Output<'_>) -> io::Result<()> {
        for held in self.batch.drain(..) {
            output.push(&held.item).await?;
        }
        Ok(())
    }
}
