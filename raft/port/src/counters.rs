//! Counters of the cluster port, per peer and for the listening side.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Counters of one peer or of the listening port. They only grow, except `rtt_us`.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[$doc])* pub $name: AtomicU64,)*
        }

        /// The values of [`Counters`] at one moment.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct CountersSnapshot {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            /// Reads all values.
            pub fn snapshot(&self) -> CountersSnapshot {
                CountersSnapshot { $($name: self.$name.load(Relaxed),)* }
            }
        }


    };
}

counters! {
    frames_in,
    /// Connections that passed the handshake.
    connected,
    /// Successful reconnections of the two connections to a peer that carry Raft traffic and
    /// queries.
    reconnects,
    /// Handshakes refused by either side.
    refused,
    /// Connections closed because nothing was received for `dead_after`.
    dead,
    /// Connections closed because of a malformed or unexpected frame.
    bad_frames,
    /// TLS handshakes that failed.
    tls_failed,
    /// Plain bytes on a TLS port, or TLS on a plain one.
    wrong_transport,
    /// Handshakes that timed out.
    handshake_timeouts,
    /// Pending handshakes aborted to make space for newer ones (`pending_max`).
    pending_evicted,
    /// Join tokens that were not accepted.
    enrol_refused,
    /// Nodes that were issued a certificate.
    enrolled,
    /// Requests answered "overloaded".
    overloaded,
    /// Requests whose handler panicked.
    handler_panics,
    /// Frames rejected because a send queue was full.
    queue_full,
    /// Last measured round trip, in µs.
    rtt_us,
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}
