//! Counts a connection's unsent output towards the node's memory, and gives it room for a burst
//! (decision 74).

use std::time::Duration;

use super::{SocketState, Stream};
use crate::memory::{BURST_BYTES, Charge, MemoryGauge};

/// Fewer unacknowledged bytes than this are not worth a system call to count them.
const UNCOUNTED_BYTES: u64 = 8 * 1024;
/// A connection with less unsent output than this is never closed for the sake of memory.
const SHED_BYTES_MIN: u64 = 32 * 1024;
/// With this much output in its write buffer, a connection asks for room for a burst.
const BURST_FROM_BYTES: usize = 128 * 1024;

/// The room that a socket has for a burst, until its client has caught up.
pub(super) struct Burst {
    _reserved: Charge,
    /// The socket's limit on unsent bytes without that room.
    usual_bytes_max: u32,
}

impl SocketState {
    /// Charges the output that the client has not received to the node's memory: what is `buffered`,
    /// and what the kernel has.
    pub(crate) fn count_unsent(&self, buffered: usize, gauge: &MemoryGauge) {
        let (before, mut kernel) = (self.acknowledged.get(), 0);
        if self.written.get().saturating_sub(self.acknowledged.get()) >= UNCOUNTED_BYTES {
            self.acknowledged.set(self.traffic().acknowledged);
            kernel = self.written.get().saturating_sub(self.acknowledged.get());
        }
        if kernel == 0 || self.acknowledged.get() != before {
            self.frozen_scans.set(0);
        }
        self.unsent.borrow_mut().set(gauge, buffered as u64, kernel);
        let has_caught_up = |it: &Burst| buffered == 0 && kernel <= u64::from(it.usual_bytes_max);
        self.burst.set(match self.burst.take() {
            None if buffered >= BURST_FROM_BYTES => self.begin_burst(gauge),
            Some(burst) if has_caught_up(&burst) || gauge.are_sockets_full() => {
                self.limit_unsent(burst.usual_bytes_max);
                None
            }
            unchanged => unchanged,
        });
    }

    fn begin_burst(&self, gauge: &MemoryGauge) -> Option<Box<Burst>> {
        let _reserved = gauge.reserve_burst()?;
        Some(Box::new(Burst { _reserved, usual_bytes_max: self.limit_unsent(BURST_BYTES)? }))
    }

    /// Sets how many unsent bytes the kernel takes, and returns the former limit if there is one.
    #[cfg(target_os = "linux")]
    fn limit_unsent(&self, bytes: u32) -> Option<u32> {
        let Stream::Tcp(stream) = &*self.stream.borrow() else { return None };
        let socket = socket2::SockRef::from(stream);
        let former = socket.tcp_notsent_lowat().ok()?;
        socket.set_tcp_notsent_lowat(bytes).ok().map(|()| former)
    }

    #[cfg(not(target_os = "linux"))]
    fn limit_unsent(&self, _: u32) -> Option<u32> {
        None
    }

    /// The bytes of the last [`Self::count_unsent`].
    pub(crate) fn unsent_bytes(&self) -> u64 {
        self.unsent.borrow().bytes()
    }

    /// Counts a scan, and returns how many have passed since the client last acknowledged output.
    pub(crate) fn count_scan(&self) -> u8 {
        self.frozen_scans.replace(self.frozen_scans.get().saturating_add(1))
    }

    #[inline]
    pub(in crate::net) fn drained(&self) {
        self.unsent.borrow_mut().drained();
    }

    /// Calls `then` once the write buffer is empty, instead of an earlier callback.
    pub(crate) fn when_drained(&self, then: impl FnOnce() + 'static) {
        self.on_drained.set(Some(Box::new(then)));
    }

    /// Returns whether so much output is unsent that the connection must be closed to free it. The close
    /// then discards it, because the kernel would keep it for minutes.
    pub(crate) fn shed(&self) -> bool {
        if self.unsent_bytes() < SHED_BYTES_MIN {
            return false;
        }
        if let Stream::Tcp(stream) = &*self.stream.borrow() {
            let _ = socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO));
        }
        self.gone.set(true);
        self.unsent.take();
        true
    }
}
