//! The bytes on the connections that one node has opened for a link, and how many more its cap allows.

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
    /// By class: bytes on the line, and before compression.
    classes: Mutex<HashMap<Arc<str>, [u64; 2]>>,
    /// For the cap, and never reset. Bytes count as written before the socket has taken them.
    pub(super) written: AtomicU64,
    pub(super) read: AtomicU64,
    pub(crate) throttle: Mutex<Throttle>,
    /// Names this meter, and says where it stood when the link first had a volume.
    first_capped: OnceLock<Counter>,
    /// Up to this total, all classes may send.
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

    /// Counts bytes that a library has sent over its own connections.
    pub(crate) fn count_sent(&self, bytes: u64) {
        for counter in [&self.sent, &self.sent_uncompressed, &self.written] {
            counter.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Adds the bytes of a class to its metrics.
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

    /// Bytes that the rate allows now.
    pub(crate) fn rate_left(&self, now: Instant) -> usize {
        self.throttle.lock().room(now, self.written())
    }

    /// Bytes in both directions since the first call.
    pub(crate) fn counter(&self) -> Counter {
        let first =
            self.first_capped.get_or_init(|| Counter { run: rand::random(), bytes: self.total() });
        Counter { run: first.run, bytes: self.total() - first.bytes }
    }

    /// Lets all classes send until the [`Self::counter`] has these bytes. None: there is no volume.
    pub(crate) fn allow_until(&self, bytes: Option<u64>) {
        let total = bytes.zip(self.first_capped.get()).map(|(bytes, first)| bytes + first.bytes);
        self.allowed_total.store(total.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Bytes that the classes may still use which are not exempt.
    pub(crate) fn volume_left(&self) -> usize {
        let left = self.allowed_total.load(Ordering::Relaxed).saturating_sub(self.total());
        usize::try_from(left).unwrap_or(usize::MAX)
    }
}
