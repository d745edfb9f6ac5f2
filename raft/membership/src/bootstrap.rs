//! Decides whether a node may bootstrap a cluster, based on the responses of its seed nodes
//! (`--join`).

/// Result of probing one seed node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeedStatus {
    /// The seed belongs to no cluster, or is this node itself under another address.
    NoCluster,
    /// The seed belongs to a cluster, or is bootstrapping one.
    Cluster,
    /// The seed cannot be in a cluster with this node: different cluster name or version, or no
    /// certificate.
    Incompatible,
    /// The seed did not respond.
    Silence,
}

/// Why bootstrapping a cluster is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapRefusal {
    ClusterExists,
    Incompatible,
    Silent,
}

/// Returns the reason to refuse the bootstrap, given one seed's status. `alone` means that the
/// operator confirms that unresponsive seeds belong to no cluster.
#[must_use]
pub fn bootstrap_refusal(seed_status: SeedStatus, alone: bool) -> Option<BootstrapRefusal> {
    match seed_status {
        SeedStatus::NoCluster => None,
        SeedStatus::Cluster => Some(BootstrapRefusal::ClusterExists),
        SeedStatus::Incompatible => Some(BootstrapRefusal::Incompatible),
        SeedStatus::Silence => (!alone).then_some(BootstrapRefusal::Silent),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_seed_blocks_bootstrap_unless_the_operator_overrides_it() {
        assert_eq!(bootstrap_refusal(SeedStatus::Silence, false), Some(BootstrapRefusal::Silent));
        assert_eq!(bootstrap_refusal(SeedStatus::Silence, true), None);
        assert_eq!(
            bootstrap_refusal(SeedStatus::Cluster, true),
            Some(BootstrapRefusal::ClusterExists)
        );
        assert_eq!(bootstrap_refusal(SeedStatus::NoCluster, false), None);
    }
}
