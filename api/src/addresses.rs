//! The addresses at which other clusters and sites can dial the members of this one.

use spanmq_api_model::MqttAddresses;
use spanmq_state::State;

/// Stands for this cluster in the link settings that the advice for `unknown_cluster` contains.
const PLACEHOLDER: &str = "ADDRESS-OF-THIS-CLUSTER:1883";

/// The first listener of each kind that each member has announced, whether it is up or not.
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

/// Puts the addresses of all members into advised link settings. A single node keeps the
/// placeholder, because its name often has a loopback host.
pub(crate) fn fill_in(state: &State, advice: &str) -> String {
    match advice.contains(PLACEHOLDER).then(|| of_members(state).tcp) {
        Some(addresses) if addresses.len() > 1 => advice.replace(PLACEHOLDER, &addresses.join(",")),
        _ => advice.to_owned(),
    }
}
