//! Where the nodes of the demo listen.

pub(crate) const NAMES: [&str; 2] = ["us-east", "eu-west"];
pub(crate) const NODES: usize = 3;
/// The number of publishers (trucks), which is also the number of subscribers (services).
pub(crate) const CLIENTS: u8 = 3;
/// The MQTT user of all trucks. It is created only in the first cluster.
pub(crate) const TRUCK_USER: &str = "trucks";

/// Identifies a node by the index of its cluster and its index in that cluster, both from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("n{} of {}", node + 1, NAMES[*cluster])]
pub(crate) struct NodeIndex {
    pub(crate) cluster: usize,
    pub(crate) node: usize,
}

/// The ports of all nodes and the dashboard password, which are shown to the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) mqtt: [[u16; NODES]; 2],
    pub(crate) api: [[u16; NODES]; 2],
    /// The password of the user `admin`, which is also the secret of the API key `demo` and the
    /// password of the MQTT users.
    pub(crate) password: String,
}

impl std::fmt::Display for Layout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for ((name, mqtt), api) in NAMES.iter().zip(&self.mqtt).zip(&self.api) {
            let [a, b, c] = mqtt;
            writeln!(f, "  {name}  MQTT ports {a} {b} {c}, web UI http://127.0.0.1:{}", api[0])?;
        }
        writeln!(f, "  user admin or API key demo, password {}", self.password)
    }
}
