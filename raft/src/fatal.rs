//! Stops the node on errors after which it could return wrong results.

use std::{io::Write, sync::Arc};

/// Why the node must stop.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum FatalCause {
    /// An invariant is broken: the log cannot be read back, or the state machine cannot continue.
    #[display("FATAL-INVARIANT {_0}")]
    Invariant(String),
    /// A disk write or sync failed. It is not retried, because a retry could falsely report
    /// success.
    #[display("FATAL-DISK {_0}")]
    Disk(String),
}

/// Callback that terminates the node. Called once, on the thread that detected the error.
#[derive(Clone, derive_more::Debug)]
#[debug("FatalHook")]
pub struct FatalHook(Arc<dyn Fn(&FatalCause) + Send + Sync>);

impl FatalHook {
    /// Creates a custom hook, for tests or for a node that must report something before it exits.
    pub fn new(hook: impl Fn(&FatalCause) + Send + Sync + 'static) -> Self {
        Self(Arc::new(hook))
    }

    /// Logs the cause and calls the hook that terminates the node.
    pub(crate) fn stop(&self, cause: &FatalCause) {
        tracing::error!(%cause, "the node stops");
        // Also print to stderr: the log may go elsewhere, and operators and the chaos suite read
        // stderr (docs/dev/chaos.md).
        let _ = writeln!(std::io::stderr(), "{cause}");
        (self.0)(cause);
    }
}

impl Default for FatalHook {
    /// Exits the process immediately. Nothing is flushed, because all acknowledged data is already
    /// on disk.
    fn default() -> Self {
        Self::new(|_| std::process::exit(spanmq_supervisor::FATAL_EXIT_CODE))
    }
}
