//! The client and the action of an access check.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The properties of a connected client that rules can match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientInfo {
    pub client_id: Arc<str>,
    pub username: Option<Arc<str>>,
    pub peer_ip: IpAddr,
    /// The common name of the client's verified certificate.
    pub cert_common_name: Option<Arc<str>>,
    pub client_attrs: BTreeMap<String, String>,
    /// Name of the listener, such as `tcp:default`.
    pub listener: Arc<str>,
    pub zone: Arc<str>,
    /// A superuser bypasses all rules.
    pub is_superuser: bool,
}

/// What a client wants to do with a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    Publish { qos: u8, retain: bool },
    Subscribe { qos: u8 },
}
