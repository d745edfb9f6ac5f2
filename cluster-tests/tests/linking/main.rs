//! Cluster links and sites between real clusters.
#![allow(clippy::unwrap_used, clippy::panic)]

mod access;
mod basics;
mod clocks;
mod halves;
mod invitations;
mod large;
mod many;
mod outage;
mod peers;
mod persistent;
mod probe;
mod regions;
mod remote_half;
mod restart;
mod safe_defaults;
mod send;
mod sites;
mod status;
mod switch;
mod top;
mod trace;
mod trace_endings;
mod user_guide;
mod values;
