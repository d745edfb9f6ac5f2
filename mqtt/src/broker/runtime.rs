//! The async runtime on which each broker thread runs.

use std::any::Any;

use ntex_rt::{BlockFuture, Runner};
use tokio::runtime::{Builder, LocalOptions};

/// Runs thread-local tasks on tokio's `LocalRuntime`. ntex's default puts a `LocalSet` on top of a
/// runtime, so each wake-up would pass through two schedulers.
pub(super) struct LocalRuntime;

impl Runner for LocalRuntime {
    fn block_on(&self, future: BlockFuture) -> Result<(), Box<dyn Any + Send>> {
        let runtime =
            Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
        runtime.expect("descriptors for the runtime of an MQTT thread").block_on(future);
        Ok(())
    }
}
