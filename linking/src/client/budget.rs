//! Per-connection byte accounting for links that have traffic classes or a cap.

use std::sync::Arc;
use std::time::Duration;

use spanmq_link_protocol::config::{Classes, DEFAULT_CLASS};
use spanmq_link_protocol::forward::ClassTag;
use spanmq_link_protocol::line::ShortQueue;

use super::meter::Meter;
use super::stream::Stream;

pub(super) struct Budget {
    pub(super) queue: ShortQueue,
    classes: Classes,
    /// The traffic class now being sent, and the connection's byte count when its turn began.
    writing: Option<(ClassTag, u64)>,
    /// Uncompressed bytes written for the current class.
    uncompressed: u64,
}

impl Budget {
    pub(super) fn new(classes: Classes, written: u64, round_trip: Duration) -> Self {
        Self {
            queue: ShortQueue::new(written, round_trip),
            classes,
            writing: None,
            uncompressed: 0,
        }
    }

    /// Attributes subsequent writes to `class`, or to no class for `None`. Classes share a
    /// compression context, so the compressor is flushed between them.
    pub(super) fn switch(&mut self, class: Option<ClassTag>, stream: &Stream, meter: &Meter) {
        if self.classes.is_empty() || self.writing.map(|(tag, _)| tag) == class {
            return;
        }
        let (written, uncompressed) = (stream.written(), std::mem::take(&mut self.uncompressed));
        if let Some((tag, before)) = std::mem::replace(&mut self.writing, class.zip(Some(written)))
        {
            let class = tag.position.and_then(|at| self.classes.iter().nth(at.into()));
            let name = class.map_or_else(|| Arc::from(DEFAULT_CLASS), |class| class.name.clone());
            meter.count_for(name, written - before, uncompressed);
        }
    }

    pub(super) fn wrote(&mut self, bytes: usize) {
        self.uncompressed += bytes as u64;
    }
}
