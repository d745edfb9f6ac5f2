//! Several real nodes as one broker: routing, sessions, shared groups and the REST API, while nodes fail.
#![allow(clippy::unwrap_used, clippy::panic)]

mod balancer;
mod basics;
mod between_nodes;
mod client_events;
mod deferred_ends;
mod device_state;
mod full_queues;
mod group_leftovers;
mod kill9;
mod long_names;
mod lost_node;
mod many_wills;
mod minority;
mod partitions;
mod relayed;
mod rest;
mod retained_order;
mod shared_groups;
mod shared_restart;
mod slow_lines;
mod soak;
mod takeover;
mod visibility;
mod wills;
mod wills_restart;
