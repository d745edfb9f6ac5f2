//! A standby broker instance, which tails a replica of the journal while another node still serves
//! the home.

use super::instance::Starting;
use super::{BrokerHandle, StartError};

/// A broker instance that loads sessions but does not write or send anything. Its methods block.
pub struct Standby {
    pub(crate) all: BrokerHandle,
    pub(crate) is_guest: bool,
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

    /// Loads the remaining journal changes and starts to serve the home. If it is this node's own
    /// home, the new broker instance replaces the current one ([`BrokerHandle::front`]), which the
    /// caller must then stop.
    ///
    /// # Errors
    /// [`StartError`]; nothing has changed.
    pub fn serve(self) -> Result<BrokerHandle, StartError> {
        Ok(self.all.add(self.starting.run()?, self.is_guest))
    }
}
