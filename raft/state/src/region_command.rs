//! The commands of regions.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::region::logins::{LoginChange, LoginSource};
use crate::region::{Arrival, RegionClaim};
use crate::sessions::command::SessionCommand;
use crate::types::Millis;

/// A change that concerns regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionCommand {
    /// Applies the [`SessionCommand::Claim`] of a selected client, and stamps its connection. The
    /// reply is that of the claim.
    Connect {
        claim: SessionCommand,
        /// See [`Sessions::next_stamp`](crate::Sessions::next_stamp). It is raised above that of the
        /// client's previous connection.
        stamp: Millis,
        arrival: Arrival,
    },
    /// Applies the claims of another region. Repeating them changes nothing.
    Claims { region: Arc<str>, claims: Vec<RegionClaim> },
    /// Stores logins of the source, unless that is another cluster than before, or an older state.
    Copy { source: LoginSource, changes: Vec<LoginChange> },
}
