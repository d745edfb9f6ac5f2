//! A standby broker instance, which tails a replica of the journal while another node still serves
//! the home.

use super::instance::Starting;
use super::{BrokerHandle, StartError};

/// A broker instance that loads sessions but does not write or send anything. Its methods block.
pub struct Standby {
    pub(crate) all: BrokerHandle,
    pub(crate) starting: Starting,
}

impl Standby {
    /// Loads the sessions that have changed since the last call. The first call loads all of them.
    ///
    /// # Errors
    /// [`StartError`]: the journal cannot be read.
    pub fn catch_up(&self) -> Result<(), StartError> {
        self.starting.catch_up()
    }

    /// Loads the remaining journal changes and starts to serve the home. With `durability = memory`,
    /// the journal is emptied and no longer written, unless the home `has_mirrors`.
    ///
    /// # Errors
    /// [`StartError`]; nothing has changed.
    pub fn serve(self, has_mirrors: bool) -> Result<BrokerHandle, StartError> {
        Ok(self.all.add(self.starting.run(has_mirrors)?))
    }
}
