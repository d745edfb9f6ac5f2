//! The socket of a running connection. The connection's [`Writer`](super::Writer) writes batches to
//! it. While that has nothing to write, any thread can write, which saves the writer's wake-up.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Mutex, MutexGuard};

use super::duplex::Duplex;
use super::{Io, OutFrame};

/// A batch is written in parts of about this size.
const WRITE_BYTES: usize = 256 * 1024;

pub(crate) struct Socket {
    pub(super) io: Duplex<Box<dyn Io>>,
    /// Locked for a whole write, so that frames never interleave.
    unwritten: Mutex<Unwritten>,
}

#[derive(Default)]
struct Unwritten {
    /// Encoded frames that the socket has not accepted yet.
    bytes: BytesMut,
    /// The error of another thread's write, which ends the connection.
    error: Option<io::Error>,
}

/// Exclusive write access to a [`Socket`].
pub(crate) struct Output<'a> {
    io: &'a Duplex<Box<dyn Io>>,
    unwritten: MutexGuard<'a, Unwritten>,
}

impl Socket {
    pub(super) fn new(io: Box<dyn Io>) -> Arc<Self> {
        Arc::new(Self { io: Duplex(parking_lot::Mutex::new(io)), unwritten: Mutex::default() })
    }

    pub(super) async fn output(&self) -> io::Result<Output<'_>> {
        let mut unwritten = self.unwritten.lock().await;
        unwritten.error.take().map_or(Ok(Output { io: &self.io, unwritten }), Err)
    }

    /// Writes the frames that `encode` appends, without waiting. Does not call it while an earlier
    /// write is unfinished. Returns false if the caller must wake the connection's writer.
    pub(crate) fn try_write(&self, encode: impl FnOnce(&mut BytesMut)) -> bool {
        let is_idle = |it: &MutexGuard<'_, Unwritten>| it.bytes.is_empty() && it.error.is_none();
        let Some(unwritten) = self.unwritten.try_lock().ok().filter(is_idle) else { return false };
        let mut output = Output { io: &self.io, unwritten };
        encode(&mut output.unwritten.bytes);
        // This cannot displace the waker of the connection's writer, which holds the lock whenever
        // it waits to write.
        let Some(written) = output.flush().now_or_never() else { return false };
        output.unwritten.error = written.err();
        output.unwritten.error.is_none()
    }
}

impl Output<'_> {
    /// The batch, to which the caller appends whole frames.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.unwritten.bytes
    }

    /// Adds a frame to the batch.
    pub(super) async fn push(&mut self, frame: &OutFrame) -> io::Result<()> {
        frame.encode(self.buffer());
        if self.buffer().len() >= WRITE_BYTES { self.write().await } else { Ok(()) }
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
        let bytes = &mut self.unwritten.bytes;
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

    fn encode(out: &mut BytesMut) {
        OutFrame::new(FrameKind::Data, |_| {}, vec![7; 100].into()).encode(out);
    }

    #[tokio::test]
    async fn partly_written_frame_is_left_to_the_writer_and_keeps_other_threads_out() {
        let (near, far) = tokio::io::duplex(10);
        let (socket, mut far) = (Socket::new(Box::new(near)), FrameIo::new(Box::new(far), 1_000));
        assert!(!socket.try_write(encode) && !socket.try_write(encode));
        let (closed, read) = tokio::join!(socket.output().await.unwrap().close(), far.read());
        assert!(closed.is_ok() && read.unwrap().body == vec![7; 100]);
        assert!(far.read().await.is_err(), "only one frame was accepted");
    }

    #[tokio::test]
    async fn write_error_of_another_thread_reaches_the_writer() {
        let socket = Socket::new(Box::new(tokio::io::duplex(10).0));
        assert!(!socket.try_write(encode));
        assert_eq!(socket.output().await.err().unwrap().kind(), io::ErrorKind::BrokenPipe);
    }
}
