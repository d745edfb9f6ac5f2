//! The socket of a running connection. The connection's task writes batches to it. While that task
//! has nothing to write, any thread can write a frame itself, which saves the task's wake-up.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Mutex, MutexGuard, Notify};

use super::duplex::Duplex;
use super::{Io, OutFrame};

/// A batch is written in parts of about this size.
const WRITE_BYTES: usize = 256 * 1024;

pub(crate) struct Socket {
    pub(super) io: Duplex<Box<dyn Io>>,
    /// Locked for a whole write, so that frames never interleave.
    output: Mutex<Output>,
    /// Notified when the connection's task has to finish another thread's write.
    pub(super) unfinished: Notify,
}

#[derive(Default)]
struct Output {
    /// Encoded frames that the socket has not accepted yet.
    bytes: BytesMut,
    /// The error of another thread's write, which ends the connection.
    error: Option<io::Error>,
}

/// Exclusive write access to a [`Socket`].
pub(super) struct Writer<'a> {
    io: &'a Duplex<Box<dyn Io>>,
    output: MutexGuard<'a, Output>,
}

impl Socket {
    pub(super) fn new(io: Box<dyn Io>) -> Arc<Self> {
        let io = Duplex(parking_lot::Mutex::new(io));
        Arc::new(Self { io, output: Mutex::default(), unfinished: Notify::new() })
    }

    pub(super) async fn writer(&self) -> io::Result<Writer<'_>> {
        let mut output = self.output.lock().await;
        output.error.take().map_or(Ok(Writer { io: &self.io, output }), Err)
    }

    /// Writes a frame from the calling thread, and leaves to the connection's task whatever the
    /// socket does not accept at once. Returns false, and does nothing, if an earlier write is
    /// unfinished.
    pub(crate) fn try_write(&self, frame: &OutFrame) -> bool {
        let is_idle = |it: &MutexGuard<'_, Output>| it.bytes.is_empty() && it.error.is_none();
        let Some(output) = self.output.try_lock().ok().filter(is_idle) else { return false };
        let mut writer = Writer { io: &self.io, output };
        frame.encode(&mut writer.output.bytes);
        // This cannot displace the waker of the connection's task, which holds the lock whenever it
        // waits to write.
        match writer.flush().now_or_never() {
            Some(Ok(())) => return true,
            Some(Err(error)) => writer.output.error = Some(error),
            None => {}
        }
        self.unfinished.notify_one();
        true
    }
}

impl Writer<'_> {
    /// Adds a frame to the batch.
    pub(super) async fn push(&mut self, frame: &OutFrame) -> io::Result<()> {
        frame.encode(&mut self.output.bytes);
        if self.output.bytes.len() >= WRITE_BYTES { self.write().await } else { Ok(()) }
    }

    /// Writes the rest of the batch. Cancel-safe.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.write().await?;
        self.io.flush().await
    }

    pub(super) async fn close(mut self) -> io::Result<()> {
        self.flush().await?;
        self.io.shutdown().await
    }

    async fn write(&mut self) -> io::Result<()> {
        let bytes = &mut self.output.bytes;
        let is_large = bytes.capacity() > 4 * WRITE_BYTES;
        self.io.write_all_buf(bytes).await?;
        if is_large {
            *bytes = BytesMut::new();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::FrameIo;
    use super::*;
    use crate::frame::FrameKind;

    fn frame() -> OutFrame {
        OutFrame::new(FrameKind::Wire, |_| {}, vec![7; 100].into())
    }

    #[tokio::test]
    async fn partly_written_frame_wakes_the_task_and_keeps_other_threads_out() {
        let (near, far) = tokio::io::duplex(10);
        let (socket, mut far) = (Socket::new(Box::new(near)), FrameIo::new(Box::new(far), 1_000));
        assert!(socket.try_write(&frame()) && !socket.try_write(&frame()));
        assert!(socket.unfinished.notified().now_or_never().is_some());
        let (closed, read) = tokio::join!(socket.writer().await.unwrap().close(), far.read());
        assert!(closed.is_ok() && read.unwrap().body == frame().body);
        assert!(far.read().await.is_err(), "only one frame was accepted");
    }

    #[tokio::test]
    async fn write_error_of_another_thread_reaches_the_task() {
        let socket = Socket::new(Box::new(tokio::io::duplex(10).0));
        assert!(socket.try_write(&frame()) && !socket.try_write(&frame()));
        assert!(socket.unfinished.notified().now_or_never().is_some());
        assert_eq!(socket.writer().await.err().unwrap().kind(), io::ErrorKind::BrokenPipe);
    }
}
