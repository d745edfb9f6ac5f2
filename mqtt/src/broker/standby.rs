//! An instance that follows a copy of its journal while another node still serves the home.

use super::instance::Starting;
use super::{BrokerHandle, StartError};

/// An instance that holds sessions, and neither writes nor sends anything. Its methods block.
pub struct Standby {
    pub(crate) all: BrokerHandle,
    pub(crate) is_guest: bool,
    pub(crate) starting: Starting,
}

impl Standby {
    /// Builds the sessions that have changed since the last call; all of them at first.
    ///
    /// # Errors
    /// [`StartError`]: the journal cannot be read.
    pub fn catch_up(&self) -> Result<(), StartError> {
        self.starting.catch_up()
    }

    /// Catches up for the last time, and serves. Unless it is a guest, it takes the place of
    /// [`BrokerHandle::front`], which the caller then stops.
    ///
    /// # Errors
    /// [`StartError`]; nothing has changed.
    pub fn serve(self) -> Result<BrokerHandle, StartError> {
        Ok(self.all.add(self.starting.run()?, self.is_guest))
    }
}
