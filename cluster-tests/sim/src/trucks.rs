//! What the trucks have done, and which of their wills the watchers have got.

use std::collections::BTreeSet;

use spanmq_test_checks::state::Truth;

use crate::history::{Payload, now_us};
use crate::plan::Cluster;

pub(crate) const TRUCKS: usize = 4;

pub(crate) fn status_topic(index: usize) -> String {
    format!("trucks/{index}/status")
}

/// A truck's index, and the number of one of its connections.
pub(crate) type Attempt = (usize, u32);

#[derive(Debug, Default)]
pub(crate) struct Trucks {
    /// Each truck's last region, what its status must be, and since when. `None` while it moves.
    pub(crate) truths: [Option<(Cluster, Truth, u64)>; TRUCKS],
    /// The connections that their trucks have left without closing them, and no node has closed.
    pub(crate) abandoned: BTreeSet<Attempt>,
    /// Whether the links work, and no fault has begun.
    pub(crate) is_healthy: bool,
    /// The connections that have outlasted a move while that held. Their wills must not appear.
    pub(crate) outlasted: BTreeSet<Attempt>,
    pub(crate) wills: BTreeSet<Attempt>,
}

impl Trucks {
    pub(crate) fn set_truth(&mut self, index: usize, truth: Option<(Cluster, Truth)>) {
        self.truths[index] = truth.map(|(region, truth)| (region, truth, now_us()));
    }

    pub(crate) fn received(&mut self, topic: &str, payload: &[u8]) {
        if let Payload::Will(number) = Payload::decode(payload) {
            let index = (0..TRUCKS).find(|it| status_topic(*it) == topic);
            self.wills.extend(index.map(|index| (index, number)));
        }
    }
}
