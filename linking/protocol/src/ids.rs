//! Client ids of a link's connections (W-4) and request ids of handshakes (W-20).

use sha1::{Digest, Sha1};

/// Client ID suffix of the connection that reads the remote's retained messages. A SpanMQ remote
/// also sends such a client each message's write time, and the deletions.
pub const READER_SUFFIX: &str = ":retained";
/// Name prefix of the temporary actor that a link test uses.
pub const PROBE_ACTOR: &str = "probe-";

/// The first 8 hex digits of the SHA-1 of a node name, which make client IDs unique per node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NodeHash(String);

impl NodeHash {
    pub fn of(node_name: &str) -> NodeHash {
        let digest = Sha1::digest(node_name.as_bytes());
        NodeHash(hex(digest.iter().take(4)))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The client ID of a node's route replication connection.
pub fn routesync(base: &str, node: &NodeHash) -> String {
    format!("{base}:routesync:{}", node.0)
}

/// Client id of forwarding connection `worker`, counted from 1.
pub fn forwarder(base: &str, node: &NodeHash, worker: u32) -> String {
    format!("{base}:msg:{}:{worker}", node.0)
}

/// The client ID of a temporary connection: of a link test, or with `number` 0 of a check (W-37).
pub fn probe(base: &str, node: &NodeHash, number: u32) -> String {
    format!("{base}:probe:{}:{number:08x}", node.0)
}

/// The client ID of a connection that carries the notes of regions. It extends that of route
/// replication, so the remote's access rules for links allow it.
pub fn region(base: &str, node: &NodeHash, number: u32) -> String {
    format!("{}:{number}", routesync(base, node))
}

/// Whether a client ID is that of a connection that carries the notes of regions.
pub fn is_region(client_id: &str) -> bool {
    client_id.rsplit_once(":routesync:").is_some_and(|(_, rest)| rest.contains(':'))
}

/// Whether a client ID is that of any connection of a cluster link or a site.
pub fn belongs_to_link(client_id: &str) -> bool {
    base_of(client_id).is_some()
        || [":routesync-ps:", ":probe:"].iter().any(|role| client_id.contains(role))
        || ["spanmq-site:", "spanmq-link:"].iter().any(|login| client_id.starts_with(login))
}

/// Whether a client id is that of a forwarding connection.
pub fn is_forwarder(client_id: &str) -> bool {
    let mut parts = client_id.rsplitn(4, ':');
    let mut part = || parts.next().unwrap_or_default();
    let (worker, node, role) = (part(), part(), part());
    let is_hash = node.len() == 8 && node.bytes().all(|byte| byte.is_ascii_hexdigit());
    role == "msg" && is_hash && worker.parse::<u32>().is_ok()
}

/// The link's `clientid` in the client ID of a connection that replicates routes, forwards messages
/// or reads retained messages. `None` for any other client.
pub fn base_of(client_id: &str) -> Option<&str> {
    let role = if is_forwarder(client_id) { ":msg:" } else { ":routesync:" };
    client_id.strip_suffix(READER_SUFFIX).or_else(|| Some(client_id.rsplit_once(role)?.0))
}

/// Correlation data of one handshake: 16 lower-case hex digits.
#[derive(Debug, Clone, PartialEq, Eq, Hash, derive_more::Display)]
pub struct RequestId(String);

impl RequestId {
    /// Builds an ID from 8 bytes of a CSPRNG.
    pub fn from_random(bytes: [u8; 8]) -> RequestId {
        RequestId(hex(bytes.iter()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether a response's correlation data equals this ID.
    pub fn answered_by(&self, correlation_data: &[u8]) -> bool {
        self.0.as_bytes() == correlation_data
    }
}

fn hex<'a>(bytes: impl Iterator<Item = &'a u8>) -> String {
    bytes.map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_hashes_match_those_of_emqx() {
        for (node, hash) in [
            ("emqx@127.0.0.1", "2bd61c44"),
            ("a1@127.0.0.1", "e6dfd187"),
            ("node1@cluster-a", "41f31db1"),
        ] {
            assert_eq!(NodeHash::of(node).as_str(), hash);
        }
    }

    #[test]
    fn link_client_id_consists_of_prefix_role_node_hash_and_connection_number() {
        let node = NodeHash::of("a1@127.0.0.1");
        assert_eq!(routesync("link.a", &node), "link.a:routesync:e6dfd187");
        assert_eq!(forwarder("link.a", &node, 2), "link.a:msg:e6dfd187:2");
        assert!(is_forwarder("link.a:msg:e6dfd187:2") && is_forwarder("a:b:msg:e6dfd187:12"));
        for other in ["link.a:routesync:e6dfd187", "msg:1", "a:msg:e6dfd187", "a:msg:e6dfd18:2", ""]
        {
            assert!(!is_forwarder(other), "{other}");
        }
    }

    #[test]
    fn a_request_id_is_sixteen_hex_digits_and_matches_only_itself() {
        let id = RequestId::from_random([0xbb, 0xb7, 0xd6, 0x68, 0x33, 0x0d, 0x0c, 0xa6]);
        assert_eq!(id.as_str(), "bbb7d668330d0ca6");
        assert!(id.answered_by(b"bbb7d668330d0ca6"));
        assert!(!id.answered_by(b"bbb7d668330d0ca7"));
        assert!(!id.answered_by(b""));
    }
}
