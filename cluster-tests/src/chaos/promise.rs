//! The guarantees that chaos runs check, and the violations that checkers report. A run's fault
//! schedule may declare some violations as expected.

use serde::{Deserialize, Serialize};

/// The guarantees that the suite checks (docs/dev/chaos.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Promise {
    /// An acknowledged QoS 1 or 2 message reaches every persistent session that was subscribed.
    P1,
    /// A QoS 2 message reaches each session exactly once.
    P2,
    /// Messages arrive in publish order, not counting duplicates.
    P3,
    /// All nodes have the same retained values, and none of them is outdated.
    P4,
    /// Route tables equal the live subscriptions.
    P5,
    /// Link configuration is linearizable.
    P6,
    /// A link delivers every acknowledged message, in order.
    P7,
    /// A message crosses at most one link, and never returns to its origin.
    P8,
    /// Raft: one leader per term, equal state at equal log index, and no committed entry is lost.
    P9,
    /// A cluster never splits, and two clusters never merge.
    P10,
    /// A node with a full disk refuses writes and corrupts nothing.
    P11,
    /// The clusters recover within fixed time limits after the faults end.
    P12,
    /// Publishes are acknowledged promptly, except around faults.
    P13,
    /// No node panics, leaks resources or floods its log.
    Health,
}

/// A violated guarantee, with its time in the history and a description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    pub promise: Promise,
    pub at_us: u64,
    pub text: String,
}

impl Violation {
    pub(crate) fn new(promise: Promise, at_us: u64, text: impl Into<String>) -> Self {
        Self { promise, at_us, text: text.into() }
    }
}
