//! Reloads the configuration of a running node.

use std::time::Duration;

use nix::sys::signal::Signal;

use super::eventually;
use super::node::Node;

impl Node {
    /// Sends SIGHUP, waits until the reload has ended, and returns whether it was applied. The
    /// node must have been started with a configuration file for that to be read.
    ///
    /// # Errors
    /// When the node does not run, or does not finish in time.
    pub fn reload(&self) -> anyhow::Result<bool> {
        let counts = || {
            let applied = self.metric("spanmq_reloads_applied_total")?;
            anyhow::Ok((applied, self.metric("spanmq_reloads_refused_total")?))
        };
        let before = counts()?;
        self.signal(Signal::SIGHUP)?;
        eventually(Duration::from_secs(30), || {
            let now = counts()?;
            anyhow::ensure!(now != before, "the reload has not ended");
            Ok(now.0 > before.0)
        })
    }
}
