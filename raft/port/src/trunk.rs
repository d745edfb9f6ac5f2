//! A trunk: the connection that all wires of one kind from one node to another share (decision 61).
//!
//! [`Mux`] has the state. This module adds the lock, the socket and the threads: any thread may send,
//! one task reads, and another writes whatever a sender does not write itself.

mod flushes;
mod mux;

use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::thread::{self, ThreadId};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;

use self::flushes::{Flush, Flushes};
pub use self::mux::WireFrame;
use self::mux::{Mux, REPLACED, Received};
pub(crate) use self::mux::{Outgoing, WireId};
use crate::connection::{self, CloseReason, FrameIo, FrameSink, FrameSource, Output, Socket};
use crate::counters::{Counters, count};
use crate::error::WireSendError;
use crate::frame::Frame;
use crate::hello::Side;
use crate::peer_info::PeerId;
use crate::task::AbortOnDrop;
use crate::tuning::PortTuning;

/// The number of trunks from one node to another. A wire uses that of its channel modulo this.
pub const WIRE_KINDS: u16 = 4;
/// More output than this is left to the trunk's writer, which encrypts it on another core.
const WRITE_NOW_BYTES_MAX: usize = 32 << 10;
/// The size from which the writer ends a batch.
const BATCH_BYTES: usize = 256 << 10;

/// The trunks that this node has dialled to one peer, by kind. The lock is held while dialling.
pub(crate) type Trunks = [tokio::sync::Mutex<Weak<Trunk>>; WIRE_KINDS as usize];

/// Tells whether closing a wire now would disconnect clients.
pub(crate) type IsBusy = dyn Fn() -> bool + Send + Sync;

#[derive(derive_more::Debug)]
#[debug("Trunk")]
pub(crate) struct Trunk {
    state: Mutex<State>,
    socket: Weak<Socket>,
    /// Wakes the writer.
    output: Notify,
    pub(crate) body_bytes_max: usize,
    counters: Arc<Counters>,
    /// `None` within one process.
    pub(crate) peer: Option<PeerId>,
    busy_checks: Mutex<Vec<Weak<IsBusy>>>,
}

struct State {
    mux: Mux,
    flushes: Flushes<ThreadId>,
}

/// Where and with which limits a trunk runs.
pub(crate) struct Setup<'a> {
    pub(crate) side: Side,
    pub(crate) peer: Option<PeerId>,
    /// The runtime that reads the socket.
    pub(crate) reader: &'a Handle,
    pub(crate) tuning: &'a PortTuning,
    pub(crate) counters: &'a Arc<Counters>,
}

/// Takes the wires that the peer opens, each with its channel.
pub(crate) type Accept = Box<dyn Fn(&Arc<Trunk>, WireId, u16) + Send + Sync>;

impl Trunk {
    /// Returns the trunk and the future that runs it. Dropping the future ends all wires.
    pub(crate) fn new(
        io: FrameIo,
        setup: Setup<'_>,
        accept: Accept,
    ) -> (Arc<Self>, impl Future<Output = CloseReason> + Send + use<>) {
        let Setup { side, peer, reader: runtime, tuning, counters } = setup;
        let (reader, writer) = connection::split(io.moved_to(runtime), tuning, counters);
        let trunk = Arc::new(Self {
            state: Mutex::new(State { mux: Mux::new(side, tuning), flushes: Flushes::default() }),
            socket: Arc::downgrade(&writer.socket),
            output: Notify::new(),
            body_bytes_max: connection::body_bytes_max(tuning),
            counters: Arc::clone(counters),
            peer,
            busy_checks: Mutex::default(),
        });
        let (ending, runtime) = (EndOnDrop(Arc::clone(&trunk)), runtime.clone());
        let mut sink = Sink { trunk: Arc::clone(&trunk), accept, expanded: 0 };
        let running = async move {
            let reading = AbortOnDrop(runtime.spawn(async move { reader.run(&mut sink).await }));
            let reason = tokio::select! {
                reason = reading.or_stopped() => reason,
                reason = writer.run(Source(&ending.0)) => reason,
            };
            ending.0.end(&reason);
            reason
        };
        (trunk, running)
    }

    /// Runs `step` on the wires, and then wakes the tasks for which it has made work.
    pub(crate) fn with<T>(&self, step: impl FnOnce(&mut Mux) -> T) -> T {
        let (result, has_new_output) = self.locked(|state| step(&mut state.mux));
        if has_new_output {
            self.output.notify_one();
        }
        result
    }

    /// As [`Self::with`], but returns whether there is new output, and does not wake the writer.
    fn locked<T>(&self, step: impl FnOnce(&mut State) -> T) -> (T, bool) {
        let mut state = self.state.lock();
        let result = step(&mut state);
        let has_new_output = std::mem::take(&mut state.mux.has_new_output);
        let woken = std::mem::take(&mut state.mux.woken);
        drop(state);
        woken.into_iter().for_each(std::task::Waker::wake);
        (result, has_new_output)
    }

    pub(crate) fn end(&self, reason: &CloseReason) {
        self.with(|mux| mux.end(&reason.to_string()));
    }

    /// Queues a frame for the writer.
    pub(crate) fn try_send(&self, wire: WireId, frame: Outgoing) -> Result<(), WireSendError> {
        self.counted(self.with(|mux| mux.try_send(wire, frame)))
    }

    /// Queues a frame, and writes it on the calling thread.
    pub(crate) fn try_send_now(
        self: &Arc<Self>,
        wire: WireId,
        frame: Outgoing,
    ) -> Result<(), WireSendError> {
        let ((sent, flush), _) = self.locked(|State { mux, flushes }| {
            let sent = mux.try_send(wire, frame);
            (
                sent,
                mux.has_new_output.then(|| flushes.next(Instant::now(), || thread::current().id())),
            )
        });
        match flush {
            Some(Flush::Now) => self.flush(),
            Some(Flush::AfterReadyTasks) => self.schedule_flush(),
            Some(Flush::Scheduled) | None => {}
        }
        self.counted(sent)
    }

    fn counted(&self, sent: Result<(), WireSendError>) -> Result<(), WireSendError> {
        if matches!(sent, Err(WireSendError::Full)) {
            count(&self.counters.queue_full);
        }
        sent
    }

    /// Flushes after the tasks that are ready on this thread, so that their frames share the write.
    fn schedule_flush(self: &Arc<Self>) {
        let Ok(runtime) = Handle::try_current() else { return self.flush() };
        // This scheduler runs a new task first. A task that wakes itself goes to the end of the queue.
        let mut is_first = runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        let trunk = Arc::clone(self);
        runtime.spawn(poll_fn(move |cx| {
            if std::mem::take(&mut is_first) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            trunk.flush();
            Poll::Ready(())
        }));
    }

    /// Writes the output without waiting, or wakes the writer for it.
    fn flush(&self) {
        let Some(socket) = self.socket.upgrade() else { return };
        let mut is_taken = false;
        let is_written = socket.try_write(|out| {
            self.locked(|state| {
                state.flushes.begin();
                if state.mux.output_bytes() <= WRITE_NOW_BYTES_MAX {
                    state.mux.write(out, usize::MAX);
                    is_taken = !state.mux.is_finished();
                }
            });
        });
        if !is_taken || !is_written {
            self.state.lock().flushes.begin();
            self.output.notify_one();
        }
    }

    /// Makes [`Self::is_busy`] ask `check`, for as long as the caller keeps it.
    pub(crate) fn ask_if_busy(&self, check: &Arc<IsBusy>) {
        let mut checks = self.busy_checks.lock();
        checks.retain(|it| it.strong_count() > 0);
        checks.push(Arc::downgrade(check));
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.busy_checks.lock().iter().filter_map(Weak::upgrade).any(|is_busy| is_busy())
    }
}

/// Ends the wires if the trunk's future is dropped: by a newer connection, or with the port.
struct EndOnDrop(Arc<Trunk>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.with(|mux| mux.end(&format!("{REPLACED}, or the port was closed")));
    }
}

struct Sink {
    trunk: Arc<Trunk>,
    accept: Accept,
    /// The bytes that small frames have grown to, since the reader last let other tasks run for them.
    expanded: usize,
}

impl FrameSink for Sink {
    async fn accept(&mut self, frame: Frame) -> Result<(), CloseReason> {
        let trunk = &self.trunk;
        match trunk.with(|mux| mux.receive(frame))? {
            Received::Nothing => {}
            Received::Expanded(bytes) => {
                self.expanded += bytes;
                if self.expanded >= BATCH_BYTES {
                    self.expanded = 0;
                    tokio::task::yield_now().await;
                }
            }
            Received::Opened { wire, channel } => (self.accept)(trunk, wire, channel),
            Received::Shortcut(wire, shortcut, frame) => match shortcut(&frame) {
                true => trunk.with(|mux| mux.handled(wire, &frame)),
                false => trunk.with(|mux| mux.deliver(wire, frame)),
            },
        }
        Ok(())
    }
}

struct Source<'a>(&'a Trunk);

impl FrameSource for Source<'_> {
    async fn ready(&mut self) -> bool {
        let (has_output, is_finished) = self.0.with(|mux| (mux.has_output(), mux.is_finished()));
        if !has_output && !is_finished {
            // The socket may have the rest of another thread's write, so any wake-up counts.
            self.0.output.notified().await;
        }
        has_output || !is_finished
    }

    async fn take(&mut self, output: &mut Output<'_>) -> io::Result<()> {
        self.0.locked(|state| state.mux.write(output.buffer(), BATCH_BYTES));
        Ok(())
    }
}
