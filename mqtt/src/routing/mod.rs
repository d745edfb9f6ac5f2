//! Who wants a topic: the sessions of a worker, the workers of this node, and what the cluster is told.

pub(crate) mod announce;
pub(crate) mod balancers;
mod gather;
pub(crate) mod interest;
pub(crate) mod node_routes;
pub(crate) mod table;
pub(crate) mod view;
pub(crate) mod visibility;
