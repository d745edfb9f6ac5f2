//! What a link's buffer has lost, and when its oldest messages get too old (decision 95).

use std::time::Duration;

use spanmq_clock::corrected_ms;
use spanmq_queue::backlog::{End, Limit};
use spanmq_queue::loss::LossCounts;

use super::LinkBuffer;

impl LinkBuffer {
    /// Returns the acknowledged messages that were lost since the last call.
    pub(crate) fn take_losses(&mut self) -> LossCounts {
        let mut lost = std::mem::take(&mut self.counted.lost);
        self.classes.iter_mut().for_each(|it| lost.join(&std::mem::take(&mut it.counted.lost)));
        lost
    }

    /// When the first acknowledged message reaches the maximum age of its class.
    pub(super) fn end_by_age(&self, now_ms: u64) -> Option<End> {
        End::first(self.classes.iter().flat_map(|class| {
            let max_age = class.max_age(&self.config.max_age);
            class.logs.iter().map(move |log| {
                let head = log.queue.first()?.head;
                let age = Duration::from_millis(now_ms.saturating_sub(corrected_ms(head.at_ms)));
                End::of_lifetime(Limit::Age, age, max_age.filter(|_| head.is_lost_to(max_age))?)
            })
        }))
    }
}
