//! What happens to one session. Each handler is a function of a [`SlotCx`](super::context::SlotCx), so
//! it cannot reach another session, route a message or close a connection. It returns the message or
//! the reason for closing to the worker.

pub(crate) mod absence;
pub(crate) mod answers;
pub(crate) mod backlog;
pub(crate) mod closing;
pub(crate) mod control;
pub(crate) mod corrections;
pub(crate) mod delivery;
pub(crate) mod denials;
pub(crate) mod directory;
pub(crate) mod drops;
pub(crate) mod filters;
pub(crate) mod leftovers;
pub(crate) mod link_queries;
pub(crate) mod memory;
pub(crate) mod meter;
pub(crate) mod packets;
pub(crate) mod pauses;
pub(crate) mod publish;
pub(crate) mod queueing;
pub(crate) mod recovery;
pub(crate) mod replays;
pub(crate) mod restored;
pub(crate) mod screening;
pub(crate) mod sending;
pub(crate) mod subscribe;
pub(crate) mod surplus;
pub(crate) mod suspension;
pub(crate) mod trace;
pub(crate) mod unsubscribe;
pub(crate) mod waiting;
