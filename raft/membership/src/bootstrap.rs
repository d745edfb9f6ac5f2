//! Whether a node may bootstrap a cluster, by what those say that were named to it.

/// What one of them said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeedStatus {
    /// It belongs to no cluster, or is the first node under another of its names.
    NoCluster,
    /// It belongs to one, or bootstraps one at this moment.
    Cluster,
    /// The two could not be in one cluster: another name, another version, no certificate.
    Unlike,
    /// Nothing.
    Silence,
}

/// Why no cluster is bootstrapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapRefusal {
    ClusterExists,
    Unlike,
    Silent,
}

/// What speaks against bootstrapping a cluster after this answer. `alone`: the operator knows that those who
/// are silent have none.
#[must_use]
pub fn bootstrap_refusal(seed_status: SeedStatus, alone: bool) -> Option<BootstrapRefusal> {
    match seed_status {
        SeedStatus::NoCluster => None,
        SeedStatus::Cluster => Some(BootstrapRefusal::ClusterExists),
        SeedStatus::Unlike => Some(BootstrapRefusal::Unlike),
        SeedStatus::Silence => (!alone).then_some(BootstrapRefusal::Silent),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_no_consent_but_on_the_word_of_the_operator() {
        assert_eq!(bootstrap_refusal(SeedStatus::Silence, false), Some(BootstrapRefusal::Silent));
        assert_eq!(bootstrap_refusal(SeedStatus::Silence, true), None);
        assert_eq!(
            bootstrap_refusal(SeedStatus::Cluster, true),
            Some(BootstrapRefusal::ClusterExists)
        );
        assert_eq!(bootstrap_refusal(SeedStatus::NoCluster, false), None);
    }
}
