//! Maps topics to subscribers: sessions within a worker, workers within this node, and the routes
//! announced to the cluster.

pub(crate) mod announce;
pub(crate) mod balancers;
mod gather;
pub(crate) mod group;
pub(crate) mod interest;
pub(crate) mod node_routes;
pub(crate) mod table;
pub(crate) mod view;
pub(crate) mod visibility;
