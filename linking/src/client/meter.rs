//! Counts the bytes on one link's connections from this node, and tracks how many its cap allows.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use spanmq_link_protocol::cap::{Counter, Throttle};
use spanmq_link_protocol::status::{ClassMetrics, LineMetrics, compression_ratio};

#[derive(Debug)]
pub(crate) struct Meter {
    /// The counters of [`LineMetrics`], which an operator can reset.
    pub(super) sent: AtomicU64,
    pub(super) received: AtomicU64,
    pub(super) sent_uncompressed: AtomicU64,
    pub(super) received_uncompressed: AtomicU64,
    /// For each traffic class: bytes sent on the network, and bytes before compression.
    classes: Mutex<HashMap<Arc<str>, [u64; 2]>>,
    /// Bytes written, counted against the cap and never reset. Includes output not yet sent.
    pub(super) written: AtomicU64,
    pub(super) read: AtomicU64,
    pub(crate) throttle: Mutex<Throttle>,
    /// The baseline of `counter`, set when the link first has a volume cap: the bytes transferred
    /// until then, and a random ID that tells this meter from one after a restart.
    first_capped: OnceLock<Counter>,
    /// The total of bytes written and read at which the volume cap stops all classes, except those
    /// configured as `exempt` from the cap.
    allowed_total: AtomicU64,
}

impl Default for Meter {
    fn default() -> Self {
        let [sent, received, sent_uncompressed, received_uncompressed, written, read] =
            Default::default();
        Self {
            sent,
            received,
            sent_uncompressed,
            received_uncompressed,
            classes: Mutex::default(),
            written,
            read,
            throttle: Mutex::default(),
            first_capped: OnceLock::new(),
            allowed_total: u64::MAX.into(),
        }
    }
}

impl Meter {
    fn counters(&self) -> [&AtomicU64; 4] {
        [&self.sent, &self.received, &self.sent_uncompressed, &self.received_uncompressed]
    }

    pub(crate) fn metrics(&self) -> LineMetrics {
        let [sent, received, sent_uncompressed, received_uncompressed] =
            self.counters().map(|it| it.load(Ordering::Relaxed));
        let compression_ratio = compression_ratio(sent_uncompressed, sent);
        LineMetrics { sent, received, sent_uncompressed, received_uncompressed, compression_ratio }
    }

    pub(crate) fn reset_metrics(&self) {
        self.counters().iter().for_each(|it| it.store(0, Ordering::Relaxed));
        self.classes.lock().clear();
    }

    pub(crate) fn count_for(&self, class: Arc<str>, on_line: u64, uncompressed: u64) {
        let mut classes = self.classes.lock();
        let counted = classes.entry(class).or_default();
        *counted = [counted[0] + on_line, counted[1] + uncompressed];
    }

    /// Counts bytes of a connection that the remote has opened. They use up the cap, but are not
    /// part of [`LineMetrics`].
    pub(crate) fn count_inbound(&self, sent: u64, received: u64) {
        self.written.fetch_add(sent, Ordering::Relaxed);
        self.read.fetch_add(received, Ordering::Relaxed);
    }

    /// Fills in the byte counts and the compression ratio of a class's metrics.
    pub(crate) fn complete(&self, class: ClassMetrics) -> ClassMetrics {
        let [line_bytes, uncompressed_bytes] =
            self.classes.lock().get(class.name.as_str()).copied().unwrap_or_default();
        let compression_ratio = compression_ratio(uncompressed_bytes, line_bytes);
        ClassMetrics { line_bytes, uncompressed_bytes, compression_ratio, ..class }
    }

    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    fn total(&self) -> u64 {
        self.written() + self.read.load(Ordering::Relaxed)
    }

    /// Bytes that the rate cap allows to be sent now.
    pub(crate) fn rate_left(&self, now: Instant) -> usize {
        self.throttle.lock().available_bytes(now, self.written())
    }

    /// Returns the bytes sent and received since the first call of this method.
    pub(crate) fn counter(&self) -> Counter {
        let first =
            self.first_capped.get_or_init(|| Counter { run: rand::random(), bytes: self.total() });
        Counter { run: first.run, bytes: self.total() - first.bytes }
    }

    /// Lets all classes send until [`Self::counter`] reaches `bytes`. `None` removes the volume
    /// cap.
    pub(crate) fn allow_until(&self, bytes: Option<u64>) {
        let total = bytes.zip(self.first_capped.get()).map(|(bytes, first)| bytes + first.bytes);
        self.allowed_total.store(total.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Bytes left under the volume cap. Classes configured as `exempt` may send beyond it.
    pub(crate) fn volume_left(&self) -> usize {
        let left = self.allowed_total.load(Ordering::Relaxed).saturating_sub(self.total());
        usize::try_from(left).unwrap_or(usize::MAX)
    }
}
