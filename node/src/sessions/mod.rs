//! Keeps the sessions of a home in sync with the replicated session directory.

pub(crate) mod absent;
pub(crate) mod countdown;
pub(crate) mod directory;
pub(crate) mod event_order;
pub(crate) mod lost_clients;
pub(crate) mod migration;
pub(crate) mod old_queues;
pub(crate) mod placer;
pub(crate) mod presence;
pub(crate) mod will_dates;
pub(crate) mod wills;
