//! The runtime under each thread of the broker.

use std::any::Any;

use ntex_rt::{BlockFuture, Runner};
use tokio::runtime::{Builder, LocalOptions};

/// tokio's runtime for tasks that stay on their thread. ntex's own choice puts a `LocalSet` on top of
/// a runtime, so that each wake-up passes two schedulers.
pub(super) struct LocalRuntime;

impl Runner for LocalRuntime {
    fn block_on(&self, future: BlockFuture) -> Result<(), Box<dyn Any + Send>> {
        let runtime =
            Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
        runtime.expect("descriptors for the runtime of an MQTT thread").block_on(future);
        Ok(())
    }
}
