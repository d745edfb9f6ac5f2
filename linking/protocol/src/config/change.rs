//! Decides which parts of a running link a configuration change restarts (C-15).

use super::LinkConfig;

/// The parts of a link that a configuration change restarts on every node. Buffers survive a
/// restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restarts {
    /// Restart the actors that send this cluster's routes to the remote, which gives them a new
    /// incarnation.
    pub replication: bool,
    /// Restart the pool of forwarding connections.
    pub pool: bool,
}

impl Restarts {
    /// Compares two configurations of one link. Enabling or disabling starts or stops the whole
    /// link, and does not count as a restart.
    pub fn between(old: &LinkConfig, new: &LinkConfig) -> Restarts {
        let (runs, reconnect) = (old.enable && new.enable, connects_differently(old, new));
        Restarts {
            replication: runs && (reconnect || subscribes_differently(old, new)),
            pool: runs && (reconnect || forwards_differently(old, new)),
        }
    }
}

fn connects_differently(old: &LinkConfig, new: &LinkConfig) -> bool {
    old.server != new.server
        || old.clientid != new.clientid
        || old.username != new.username
        || old.password != new.password
        || old.ssl != new.ssl
        || old.mqtt != new.mqtt
        || old.sink != new.sink
        || old.compression != new.compression
}

fn subscribes_differently(old: &LinkConfig, new: &LinkConfig) -> bool {
    old.topics != new.topics
        || old.prefixes != new.prefixes
        || old.retained != new.retained
        || old.transit != new.transit
        || old.region != new.region
}

fn forwards_differently(old: &LinkConfig, new: &LinkConfig) -> bool {
    old.pool_size != new.pool_size
        || old.retry_interval != new.retry_interval
        || old.max_inflight != new.max_inflight
        || old.resource_opts != new.resource_opts
        || old.buffer != new.buffer
        || old.has_budget() != new.has_budget()
        || old.tcp_opts != new.tcp_opts
}
