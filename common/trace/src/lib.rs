//! Records what happens to the clients and messages that an administrator traces (decision 58).
//!
//! The broker and the links report each step to the process's [`Tracer`], but only while [`is_on`].
//! `linking` starts and ends the traces, and exchanges their events with remotes.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod cause;
mod event;
mod spec;
#[cfg(test)]
mod tests;
pub mod top;
mod trace;
mod tracer;

pub use cause::Cause;
pub use event::{Event, Kind, Message, Step, Who, hex};
pub use spec::{SUBSCRIPTIONS_MAX, Selector, Spec};
pub use trace::{Page, RemoteState, Trace};
pub use tracer::{MARK_PROPERTY, Tracer};

/// The start of the client ID with which a site connects to its hub.
pub const SITE_PREFIX: &str = "spanmq-site:";

static TRACER: Tracer = Tracer::new();

/// The traces of this process.
#[must_use]
pub fn tracer() -> &'static Tracer {
    &TRACER
}

/// Whether a trace is running. This is all that a step costs without one.
#[inline]
#[must_use]
pub fn is_on() -> bool {
    TRACER.is_on()
}
