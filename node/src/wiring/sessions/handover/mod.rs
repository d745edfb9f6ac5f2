//! The transport of `mqtt/src/worker/handover`, and **to be deleted** with it. Add nothing here.

pub(crate) mod late;
pub(crate) mod questions;

pub(crate) use late::{give_on, settle};
pub(crate) use questions::{fence, freeze, orphan, others, serve, take_over};
