//! Counts a connection's unsent output towards the node's memory (decision 74).

use std::time::Duration;

use super::{SocketState, Stream};
use crate::memory::MemoryGauge;

/// Fewer unacknowledged bytes than this are not worth a system call to count them.
const UNCOUNTED_BYTES: u64 = 8 * 1024;
/// A connection with less unsent output than this is never closed for the sake of memory.
const SHED_BYTES_MIN: u64 = 32 * 1024;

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
        if self.unsent.borrow().bytes() < SHED_BYTES_MIN {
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
