//! What two regions tell each other so that a device can move between them (decision 81).
//!
//! A region sends *notes*, and the other answers each. `spanmq_state::region` applies their contents.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod claims;
mod frames;
pub mod logins;
mod note;
mod report;
mod unsent;

pub use claims::{Claims, drop_implausible};
pub use frames::{Frames, Received, is_frame, read_answer, split};
pub use note::{Answer, Note, OFFER};
pub use report::{CopyReport, Partner, RegionAlarm, RegionReport, RegionState, UnsyncedStatus};
pub use unsent::Unsent;
