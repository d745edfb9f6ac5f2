//! The connections of links, whose bandwidth a fault can limit.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use turmoil::net::TcpStream;

/// The bandwidth of each connection and direction while the lines are slow.
const BYTES_PER_S: u32 = 1_000;
/// The most that a slow connection writes at once.
const SEGMENT_BYTES: usize = 500;

static IS_SLOW: AtomicBool = AtomicBool::new(false);

pub(crate) fn set_slow(is_slow: bool) {
    IS_SLOW.store(is_slow, Ordering::Relaxed);
}

fn is_slow() -> bool {
    IS_SLOW.load(Ordering::Relaxed)
}

/// One direction, which pauses after each transfer for as long as that takes on a slow line.
struct Pace(Pin<Box<Sleep>>);

impl Pace {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if is_slow() { self.0.as_mut().poll(cx) } else { Poll::Ready(()) }
    }

    fn charge(&mut self, bytes: usize) {
        if is_slow() {
            let time = Duration::from_secs(bytes as u64) / BYTES_PER_S;
            self.0.as_mut().reset(Instant::now() + time);
        }
    }
}

pub(crate) struct Line {
    stream: TcpStream,
    /// False in the destructors of a killed node, which must not send anything.
    is_alive: fn() -> bool,
    input: Pace,
    output: Pace,
}

impl Line {
    pub(crate) fn new(stream: TcpStream, is_alive: fn() -> bool) -> Self {
        let [input, output] = [(); 2].map(|()| Pace(Box::pin(sleep(Duration::ZERO))));
        Self { stream, is_alive, input, output }
    }
}

impl AsyncRead for Line {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.input.poll_ready(cx));
        let before = into.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, into))?;
        self.input.charge(into.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Line {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !(self.is_alive)() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        ready!(self.output.poll_ready(cx));
        let bytes = if is_slow() { &bytes[..bytes.len().min(SEGMENT_BYTES)] } else { bytes };
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.output.charge(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
