//! The addresses at which other clusters and sites can connect to the members of this cluster.

use spanmq_api_model::MqttAddresses;
use spanmq_state::State;

/// Stands for this cluster's address in the advice for an `unknown_cluster` link error, which
/// suggests the link settings to create at the remote.
const PLACEHOLDER: &str = "ADDRESS-OF-THIS-CLUSTER:1883";

/// The first TCP and the first TLS listener that each member has announced, including members that
/// are down.
pub(crate) fn of_members(state: &State) -> MqttAddresses {
    let with = |scheme: &str| {
        let members = state.cluster().members();
        members
            .filter_map(|member| member.mqtt_addrs.iter().find_map(|url| url.strip_prefix(scheme)))
            .map(str::to_owned)
            .collect()
    };
    MqttAddresses { tcp: with("tcp://"), tls: with("tls://") }
}

/// Replaces the address placeholder in `advice` with the addresses of all members. A single-node
/// cluster keeps the placeholder, because the host in its node name is often a loopback address.
pub(crate) fn fill_in(state: &State, advice: &str) -> String {
    match advice.contains(PLACEHOLDER).then(|| of_members(state).tcp) {
        Some(addresses) if addresses.len() > 1 => advice.replace(PLACEHOLDER, &addresses.join(",")),
        _ => advice.to_owned(),
    }
}
