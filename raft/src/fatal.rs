//! What happens when going on would mean answering wrongly.

use std::{io::Write, sync::Arc};

/// Why the node must stop.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum FatalCause {
    /// The node contradicts itself: its log cannot be read back, its state cannot go on.
    #[display("FATAL-INVARIANT {_0}")]
    Invariant(String),
    /// The disk refused to make something durable, and asking again would not tell the truth.
    #[display("FATAL-DISK {_0}")]
    Disk(String),
}

/// Ends the node. Called once, from the thread that noticed.
#[derive(Clone, derive_more::Debug)]
#[debug("FatalHook")]
pub struct FatalHook(Arc<dyn Fn(&FatalCause) + Send + Sync>);

impl FatalHook {
    /// A hook of one's own, for tests and for a node that has something to say first.
    pub fn new(hook: impl Fn(&FatalCause) + Send + Sync + 'static) -> Self {
        Self(Arc::new(hook))
    }

    /// Says why, and calls the hook.
    pub(crate) fn stop(&self, cause: &FatalCause) {
        tracing::error!(%cause, "the node stops");
        // The log may go elsewhere; the chaos suite and the operator look at stderr (docs/dev/chaos.md).
        let _ = writeln!(std::io::stderr(), "{cause}");
        (self.0)(cause);
    }
}

impl Default for FatalHook {
    /// Exits at once. Nothing is flushed: whatever was promised is on disk already.
    fn default() -> Self {
        Self::new(|_| std::process::exit(spanmq_supervisor::FATAL_EXIT_CODE))
    }
}
