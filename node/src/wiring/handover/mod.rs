//! The transport of `mqtt/src/worker/handover`, and **to be deleted** with it. Add nothing here.

mod late;
mod questions;

pub(super) use late::{give_on, settle};
pub(crate) use questions::serve;
pub(super) use questions::{fence, freeze, orphan, others, take_over};
